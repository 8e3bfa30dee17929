"""Properties of the token codec and the event parser."""

from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from dayfly import Session
from dayfly._events import EventParser
from dayfly._session import decode, encode

NUMBERS = st.sampled_from([250, 251, 2**16 - 1, 2**16, 2**32 - 1, 2**32]) | st.integers(1, 2**64 - 1)
WRITERS = st.dictionaries(st.integers(0, 15).map(lambda n: bytes([n * 17]) * 16), NUMBERS, min_size=1)
LINES = st.text(st.sampled_from(" :\u2028\x85\x0b") | st.characters(codec="utf-8", exclude_characters="\r\n")).map(
    str.encode
)


def test_tokens_have_one_form() -> None:
    a, b = "aa" * 16, "bb" * 16
    assert decode(f"01{a}fa{b}fb2c01") == {b"\xaa" * 16: 250, b"\xbb" * 16: 300}
    for other in (f"02{a}01", f"01{a}00", f"01{a}fb0100", f"01{a}fe", f"01{b}01{a}01", f"01{a}", f"01{a}fc0102", "x"):
        assert decode(other) is None


@given(st.lists(WRITERS, min_size=1, max_size=4))
def test_a_session_has_the_greatest_number_of_each_writer(tokens: list[dict[bytes, int]]) -> None:
    session = Session()
    for token in tokens:
        session.join(encode(token))
    assert decode(session.export()) == {w: max(t.get(w, 0) for t in tokens) for token in tokens for w in token}


@given(WRITERS, st.integers(3, 200), st.text("0123456789abcdefF-", max_size=3))
def test_a_damaged_token_is_carried_unchanged(writers: dict[bytes, int], at: int, damage: str) -> None:
    token = encode(writers)[:at] + damage + encode(writers)[at + 2 :]
    assert Session(token).export() == token


def test_the_most_recently_used_writers_stay() -> None:
    session = Session()
    for writer in [*range(16), 0, 16]:
        session.join(encode({bytes([writer]) * 16: 1}))
    assert [writer[0] for writer in decode(session.export()) or {}] == [0, *range(2, 17)]


def parse(stream: bytes, cuts: list[int]) -> list[tuple[bytes, bytes]]:
    parser = EventParser()
    return [event for a, b in pairwise([0, *sorted(cuts), None]) for event in parser.feed(stream[a:b])]


@given(
    st.lists(st.tuples(LINES, st.lists(LINES, min_size=1, max_size=3)), max_size=4),
    st.sampled_from([b"\n", b"\r", b"\r\n"]),
    st.lists(st.integers(0, 150)),
)
def test_events_parse_across_any_chunk_boundaries(
    events: list[tuple[bytes, list[bytes]]], newline: bytes, cuts: list[int]
) -> None:
    lines = [b"retry: 1000", b""]
    for event_id, data in events:
        lines += [b"id: " + event_id, *(b"data: " + line for line in data), b"", b":", b""]
    stream = newline.join([*lines, b"data: unfinished", b""])
    assert parse(stream, cuts) == [(event_id, b"\n".join(data)) for event_id, data in events]


@given(st.lists(st.sampled_from([b"data", b"id", b":", b"\r", b"\n"]) | st.binary(max_size=2)).map(b"".join))
def test_any_bytes_parse_alike_whole_and_one_by_one(stream: bytes) -> None:
    assert parse(stream, []) == parse(stream, list(range(len(stream))))
