import subprocess

import pytest
from nodes import TEST_TIMEOUT, serve, variable

from dayfly import Client, DayflyError
from dayfly.tokens import Grant, make_key, make_token

KEY = make_key()


def test_a_server_grants_exactly_what_the_token_says() -> None:
    grants = [Grant(["read", "write"], prefix='cart/"é/'), Grant(["read"], types=["ewflag"])]
    with serve("up", "--replicas", "1", "--token-keys", KEY) as server:
        with Client(server.url, token=make_token(KEY, *grants), deadline=TEST_TIMEOUT) as db:
            assert db.gcounter('cart/"é/n').increment() == 1
            assert db.ewflag("any").get() is False
            for call in (db.gcounter("cart/n").get, db.ewflag("any").enable):
                with pytest.raises(DayflyError) as error:
                    call()
                assert error.value.code == "forbidden"
        for token in (make_token(make_key(), Grant("all")), make_token(KEY, Grant("all"), audience=["other"])):
            with Client(server.url, token=token, deadline=TEST_TIMEOUT) as db, pytest.raises(DayflyError):
                db.status()


def test_the_binary_reads_every_claim() -> None:
    keys = f"\ufeff\r\n{KEY}\r\n{make_key()}"
    token = make_token(keys, Grant("all"), expires_in=600, subject="ann", origins=["https://a.example"], audience=["c"])
    text = subprocess.check_output([variable("DAYFLY"), "token", "explain", "--token-keys", KEY, token], text=True)
    claims = dict(line.split(maxsplit=1) for line in text.splitlines())
    assert claims["may"].startswith("read, write, delete, watch, admin ")
    assert [claims[name] for name in ("subject", "origins", "clusters")] == ['"ann"', "https://a.example", "c"]
    assert claims["signature"] == "right"
    assert 0 < int(claims["expires"].split()[1]) <= 601


@pytest.mark.parametrize(
    ("keys", "grants", "options", "cause"),
    [
        (None, [Grant("all")], {}, "the first key"),
        ("a:hs256:hidden", [Grant("all")], {}, "at least 32 bytes"),
        ("a:ed25519-private:hidden", [Grant("all")], {}, "PyJWT"),
        (KEY, [], {}, "at least one grant"),
        (KEY, [Grant("read")], {}, "may must be a list"),
        (KEY, [Grant(["own"])], {}, "some of read"),
        (KEY, [Grant("all", prefix=None)], {}, "omit it"),
        (KEY, [Grant("all")], {"origins": "https://a.example"}, "origins"),
        (KEY, [Grant("all")], {"expires_in": float("nan")}, "expires_in"),
    ],
    ids=range(9),
)
def test_bad_input_names_its_cause_but_not_the_key(keys, grants, options, cause) -> None:
    with pytest.raises((TypeError, ValueError), match=cause) as error:
        make_token(keys, *grants, **options)
    assert "hidden" not in str(error.value)
