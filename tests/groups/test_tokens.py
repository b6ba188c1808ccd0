"""The limit on delegation tokens, and their revocation. test_beside_kafka.py compares their behaviour with Kafka's."""

import base64

import pytest

from weirtest import logins
from weirtest.access import log_in, secured
from weirtest.kit import check, equal
from weirtest.messages import Connection

pytestmark = pytest.mark.external

POLICY_VIOLATION = 44


def test_one_principal_cannot_fill_the_metadata_with_tokens(test):
    with secured(test, {"delegation.token.secret.key": "key"}) as server:
        def create(user):
            client = Connection(server.users)
            client.socket = log_in(server, user).socket
            return client.ask("CreateDelegationToken", renewers=[{"principal_type": "User", "principal_name": "r" * 200}] * 80)["error_code"]
        codes = [create("alice") for _ in range(70)]
        equal((codes[0], codes[-1], create("bob")), (0, POLICY_VIOLATION, 0), "the first and last token of one user, and another user's")


def test_the_connections_of_an_expired_token_end(test):
    setup = logins.Secured(test)
    setup.weir({"delegation.token.secret.key": "key"})
    alice, workers = Connection(setup.address), [logins.Connection(setup.address) for _ in range(2)]
    login = logins.Connection(setup.address)
    equal(login.login()["error"], 0, "the owner's login")
    alice.socket = login.socket
    tokens = [alice.ask("CreateDelegationToken") for _ in workers]
    for worker, token in zip(workers, tokens, strict=True):
        equal(logins.token_login(worker, token["token_id"], base64.b64encode(token["hmac"]).decode()), 0, "the login with a token")
    equal(alice.ask("ExpireDelegationToken", hmac=tokens[0]["hmac"], expiry_time_period_ms=-1)["error_code"], 0, "ExpireDelegationToken")
    check(workers[0].is_closed() and not workers[1].has_ended(), "the wrong connections have ended")
    test.prove("only the connection with the expired token is closed")
