"""Export, import and forced saves."""

import io
from pathlib import Path

import pytest
from nodes import TEST_TIMEOUT, serve

from dayfly import Client, ImportResult, Refused


def test_export_is_restored_however_often_it_is_imported(db: Client) -> None:
    numbers = list(range(1000, 4000))
    elements, count = db.orset("backup/set"), db.gcounter("backup/count")
    elements.add(numbers)
    count.increment(2**63 + 1)
    text = "\ufeff" + "\r\n".join(db.export("backup/")) + "\n\n"
    elements.delete()

    assert db.import_(io.StringIO(text), dry_run=True) == ImportResult(3001, 0)
    assert elements.get() == []
    assert db.import_(io.StringIO(text)) == db.import_(db.export("backup/")) == ImportResult(3001, 0)
    assert (elements.get(), count.get()) == (numbers, 2**63 + 1)
    with pytest.raises(Refused, match="line 2: the line is cut off"):
        db.import_(["", "{"], partial=True)
    with pytest.raises(TypeError):
        db.import_(text)


def test_replace_makes_the_keys_under_a_prefix_equal_to_the_export(db: Client) -> None:
    sets = [db.orset("replace/a/team"), db.orset("replace/b/team")]
    for team in sets:
        team.add(["anna"])
    lines = list(db.export("replace/"))
    for team in sets:
        team.add(["mallory"])

    with pytest.raises(Refused, match="incomplete"):
        db.import_(lines[:-1], replace=True)
    assert db.import_(lines, replace=True, prefix="replace/a/") == ImportResult(1, 0)
    assert [team.get() for team in sets] == [["anna"], ["anna", "mallory"]]


def test_saved_write_survives_a_crash(tmp_path: Path) -> None:
    command = ["up", "--replicas", "1", "--data", str(tmp_path), "--save-seconds", "0"]
    with serve(*command) as node, Client(node.url, timeout=TEST_TIMEOUT, deadline=TEST_TIMEOUT) as db:
        db.gcounter("count").increment(3)
        assert db.save() == [db.status()["name"]]
    with serve(*command) as node, Client(node.url, timeout=TEST_TIMEOUT, deadline=TEST_TIMEOUT) as db:
        assert db.gcounter("count").get() == 3


def test_save_needs_storage(db: Client) -> None:
    with pytest.raises(Refused) as raised:
        db.save()
    assert raised.value.code == "no_storage"
