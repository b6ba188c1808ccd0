"""The limit on delegation tokens. test_beside_kafka.py compares their behaviour with Kafka's."""

import pytest

from weirtest.access import log_in, secured
from weirtest.kit import equal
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
