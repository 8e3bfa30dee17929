"""Values beyond the response limit."""

from nodes import TEST_TIMEOUT, cluster

from dayfly import Client, Item, op


def test_large_values_are_read_whole() -> None:
    # The first is short enough for a URL.
    elements = ["0", *(f"{100 + number}{'x' * 60_000}" for number in range(80))]
    with cluster(1) as nodes, Client(nodes[0].url, timeout=TEST_TIMEOUT, deadline=TEST_TIMEOUT) as db:
        large, fields = db.orset("large"), db.map("large")
        for element in elements:
            db.batch([op.orset("large").add([element])])
            db.batch([op.map("large").update([op.orset("a").add([element])])])
        updated = fields.update([op.gcounter("b").increment()], minimal=False)
        assert updated == {"a": {"orset": elements}, "b": {"gcounter": 1}}
        assert fields.fields(["a"]) == {"a": {"orset": elements}}
        assert large.get() == large.until([elements[0]]) == elements
        assert list(db.items(type="orset")) == [Item("large", "orset", elements)]

        reading = large.read()
        assert reading.exists
        assert reading.value == elements
        db.batch([op.orset("large").add(["later"])])
        large.delete(observed=reading)
        assert large.get() == ["later"]
