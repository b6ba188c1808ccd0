"""How SASL is set up: SCRAM users, JAAS files, config providers, and what refuses startup."""

import json
import os
import pty
import subprocess

import pytest

from weirtest import brokers, frames, logins
from weirtest.kit import check, equal, wait_until
from weirtest.logins import BINARY, CANARY, MODULES, PACKAGE, PASSWORD, SCRAM, Connection, Secured, check_no_secret, jaas, weir, write_properties
from weirtest.weir import Weir

PROVIDERS = {"config.providers": "env,file,dir", **{
    f"config.providers.{name}.class": f"org.apache.kafka.common.config.provider.{kind}ConfigProvider"
    for name, kind in (("env", "EnvVar"), ("file", "File"), ("dir", "Directory"))}}
_USER = (("name", "str"), ("mechanism", "i8"))
frames.APIS["AlterScram"] = (51, 0, True, (("deletions", [_USER]), ("upsertions", [(*_USER, ("iterations", "i32"), ("salt", "bytes"), ("salted", "bytes"))])),
                             (("throttle_ms", "i32"), ("results", [(("user", "str"), ("error", "i16"), ("message", "str"))])))


def can_log_in(secured, user, password=PASSWORD):
    return [Connection(secured.address).login(name, user, password)["error"] == 0 for name in SCRAM]


def alter_errors(address):
    """The results of one request with every kind of change that Kafka refuses."""
    def upsertion(name, mechanism=1, iterations=4096):
        return {"name": name, "mechanism": mechanism, "iterations": iterations, "salt": b"salt", "salted": bytes(32)}
    upsertions = [upsertion("fine"), upsertion(""), upsertion("few", iterations=4095), upsertion("many", iterations=16385),
                  upsertion("odd", 3), upsertion("twice"), upsertion("twice", 2)]
    response = Connection(address).call("AlterScram", deletions=[{"name": "absent", "mechanism": 1}], upsertions=upsertions)
    return {result["user"]: (result["error"], result["message"]) for result in response["results"]}


ALTER_ERRORS = {"fine": (0, None), "": (93, "Username must not be empty"), "few": (93, "Too few iterations"), "many": (93, "Too many iterations"),
                "odd": (33, "Unknown SCRAM mechanism"), "twice": (92, "A user credential cannot be altered twice in the same request"),
                "absent": (91, "Attempt to delete a user credential that does not exist")}


@pytest.mark.seconds(2)
def test_scram_users(test):
    secured = Secured(test)
    server = secured.weir({"max.metadata.bytes": 200_000})
    admin = ["--command-config", secured.client(SCRAM[0])]
    (test.scratch / "password").write_text(PASSWORD + "\n")
    weir("user", "create", "file", "--password-file", test.scratch / "password", "--mechanism", SCRAM[1], "--iterations", 8192, *admin)
    weir("user", "alter", "env", "--password-env", "SECRET", *admin, env={"SECRET": PASSWORD})
    check("1 to 4096 bytes" in weir("user", "create", "empty", *admin, code=1), "an empty password")
    check("1024 bytes" in weir("user", "create", "x" * 1025, *admin, stdin="x", code=1), "a long name")
    terminal, child = pty.openpty()
    prompt = subprocess.Popen([BINARY, "user", "create", "typed", *admin], stdin=child, stderr=subprocess.PIPE, stdout=subprocess.DEVNULL)
    for question in (b"Password: ", b"Repeat the password: "):
        equal(prompt.stderr.read(len(question)), question, "the prompt")
        os.write(terminal, PASSWORD.encode() + b"\n")
    equal((prompt.wait(120), os.read(terminal, 1000).strip()), (0, b""), "exit code and echo")
    weir("user", "delete", "env", "--mechanism", SCRAM[1], *admin)
    server.kill()
    server.start()
    equal([can_log_in(secured, user) for user in ("file", "env", "typed")], [[False, True], [True, False], [True, True]], "logins after kill -9")
    equal(weir("user", "list", *admin).split(), ["alice", "env", "file", "typed"], "users")
    equal(json.loads(weir("user", "describe", "file", "--format", "json", *admin)),
          [{"user": "file", "credentials": [{"mechanism": SCRAM[1], "iterations": 8192}]}], "the description")
    weir("user", "delete", "typed", *admin)
    check("RESOURCE_NOT_FOUND" in weir("user", "describe", "typed", *admin, code=1), "a deleted user")
    equal(can_log_in(secured, "typed"), [False, False], "a deleted user's logins")
    equal(alter_errors(server.bootstrap), ALTER_ERRORS, "errors")
    many = [{"name": f"{n:01000}", "mechanism": 1, "iterations": 4096, "salt": b"salt", "salted": bytes(32)} for n in range(100)]
    results = Connection(server.bootstrap).call("AlterScram", deletions=[], upsertions=many)["results"]
    check(results[0]["error"] == 0 and "max.metadata.bytes" in results[-1]["message"], results[-1]["error"])
    dump = weir("log", "dump", server.segments("__cluster_metadata")[0], "--deep")
    check("UserScramCredential" in dump and "stored_key" not in dump and "server_key" not in dump, "the dump shows keys")
    check_no_secret(server)
    test.prove("weir user takes passwords from four sources; users survive kill -9; Kafka's errors; max.metadata.bytes limits them")


@pytest.mark.seconds(2)
def test_the_first_user_without_a_jvm(test):
    port = brokers.free_port()
    file = write_properties(test.scratch / "server.properties", {
        "node.id": 1, "listeners": f"SASL_PLAINTEXT://127.0.0.1:{port},BROKER://127.0.0.1:{brokers.free_port()}",
        "listener.security.protocol.map": "SASL_PLAINTEXT:SASL_PLAINTEXT,BROKER:SASL_PLAINTEXT", "inter.broker.listener.name": "BROKER",
        "sasl.mechanism.inter.broker.protocol": SCRAM[1], "sasl.enabled.mechanisms": SCRAM[1], "http.listener": "",
        "log.dirs": test.scratch / "data"})

    def login(user):
        return ["-b", f"127.0.0.1:{port}", "-Xsecurity.protocol=SASL_PLAINTEXT", f"-Xsasl.mechanism={SCRAM[1]}", f"-Xsasl.username={user}",
                f"-Xsasl.password={PASSWORD}"]
    names = ["new", "stopped", "killed"]
    for number, user in enumerate(names):
        weir("user", "create", user, "--offline", file, stdin=PASSWORD)
        equal((test.scratch / "data" / ".kafka_cleanshutdown").exists(), user == "stopped", "the clean shutdown marker")
        server = test.spawn(BINARY, "server", file)
        wait_until(lambda user=user: user in test.run(BINARY, "user", "list", *login(user), ok=False), "a login")
        check("lock" in weir("user", "create", "other", "--offline", file, stdin=PASSWORD, code=1), "a running server")
        weir("produce", "-t", "t", *login("new"), stdin=user)
        equal(sorted(weir("consume", "-t", "t", "--from-beginning", "--max-messages", number + 1, *login(user)).split()), sorted(names[:number + 1]), "records")
        (server.kill if user == "stopped" else server.terminate)()
        server.wait(120)
    test.prove("--offline adds users to a new, a stopped and a killed SCRAM-only server, and refuses a running one")


@pytest.mark.full
@pytest.mark.seconds(40)
@pytest.mark.parametrize("version", ["4.4.0", "3.9.2"])
@pytest.mark.jvm
def test_users_survive_a_swap_with_kafka(test, version):
    secured = Secured(test)
    kafka = secured.kafka(version, wait=False, format_options=["--release-version", "3.9", "--add-scram", f"{SCRAM[0]}=[name=formatted,password={CANARY}]"],
                          prefix=["true"])
    server = Weir(test, data=kafka.data, overrides=secured.properties, ports=secured.ports)
    equal(can_log_in(secured, "formatted", CANARY), [True, False], "the user of --add-scram")
    weir("user", "create", "of-weir", "-b", server.bootstrap, stdin=PASSWORD)
    server.stop()
    kafka.command.remove("true")
    kafka.start()
    wait_until(lambda: can_log_in(secured, "of-weir") == [True, True], "weir's user on Kafka")
    equal(can_log_in(secured, "formatted", CANARY), [True, False], "the user of --add-scram on Kafka")
    equal(alter_errors(kafka.bootstrap), ALTER_ERRORS, "Kafka's errors")
    weir("user", "create", "of-kafka", "-b", kafka.bootstrap, stdin=PASSWORD)
    weir("user", "delete", "of-weir", "-b", kafka.bootstrap)
    kafka.stop()
    server.start()
    equal([can_log_in(secured, user) for user in ("of-kafka", "of-weir")], [[True, True], [False, False]], "Kafka's changes on weir")
    test.prove(f"users pass from kafka-storage to weir, to Kafka {version} and back; both give the same errors")


def test_the_connections_of_a_deleted_user_end(test):
    secured = Secured(test)
    admin = ["-b", secured.weir().bootstrap]
    weir("user", "create", "bob", *admin, stdin=PASSWORD)

    def log_in(mechanism, user):
        client = Connection(secured.address)
        equal(client.login(mechanism, user)["error"], 0, "the login")
        return client
    first, second, plain, other, halfway = *(log_in(it, "alice") for it in (*SCRAM, "PLAIN")), log_in(SCRAM[0], "bob"), Connection(secured.address)
    halfway.call("SaslHandshakeV1", mechanism=SCRAM[0])
    challenge = halfway.call("SaslAuthenticateV1", bytes="n,,n=alice,r=nonce")["bytes"]
    for user in "alice", "bob":
        weir("user", "alter", user, *admin, stdin="another password")
    weir("user", "delete", "alice", "--mechanism", SCRAM[0], *admin)
    check(first.is_closed(), "the connection with the deleted credential got a byte")
    equal(halfway.call("SaslAuthenticateV1", bytes=logins.scram_final(SCRAM[0], "alice", PASSWORD, challenge))["error"], 58, "a login in progress")
    equal([it.has_ended() for it in (second, plain, other)], [False] * 3, "the ends of the other connections")
    test.prove("a deleted credential ends its connections and its logins in progress; a changed password ends none")


@pytest.mark.seconds(1)
def test_jaas_files_and_unsecured_tokens(test):
    secured = Secured(test)
    file = test.scratch / "jaas.conf"
    file.write_text(f"KafkaServer {{ {jaas('PLAIN', user_general=PASSWORD)} }};\n// The listener's own section wins.\nsasl.KafkaServer {{\n"
                    f"  {jaas('PLAIN', username='broker', password=PASSWORD, user_alice=PASSWORD)}\n  {jaas('OAUTHBEARER')}\n}};\n"
                    f"KafkaClient {{ {jaas('OAUTHBEARER', unsecuredLoginStringClaim_sub='alice')} }};\n"
                    'Client { com.sun.security.auth.module.Krb5LoginModule required keyTab="${user.home}/zk.keytab"; };\n')
    del secured.properties["listener.name.sasl.plain.sasl.jaas.config"]
    secured.properties["listener.name.sasl.sasl.enabled.mechanisms"] += ",OAUTHBEARER"
    refused = write_properties(test.scratch / "refused.properties", secured.properties | {
        "sasl.jaas.config.file": file, "log.dirs": test.scratch / "unused", "controller.listener.names": "CONTROLLER", "http.listener": ""})
    [line] = (f"`{name}={value}`" for name, value in logins.UNSECURED_SASL.items())
    check(line in weir("server", refused, code=1), "the refusal of unsigned tokens does not name the line that allows them")
    secured.properties |= logins.UNSECURED_SASL
    options = {"KAFKA_OPTS": f"-Xmx1g -Djava.security.auth.login.config={file}"}
    for how in ({"overrides": {"sasl.jaas.config.file": file}}, {"prefix": ["env", f"KAFKA_OPTS={options['KAFKA_OPTS']}"]}):
        server = secured.weir(**how)
        equal([Connection(secured.address).login(user=user)["error"] for user in ("alice", "general", "broker")], [0, 58, 58], "logins")
        weir("topic", "--list", "-b", secured.address, "-Xsecurity.protocol=SASL_PLAINTEXT", "-Xsasl.mechanism=OAUTHBEARER", env=options)
        check(server.said("WARN", "unsecured tokens"), server.tail())
        error, message = server.wire().alter("1", {"listener.name.sasl.plain.sasl.jaas.config": jaas("PLAIN", user_x=PASSWORD)}, kind=4)
        check(error and "restart" in message and CANARY not in message, error, message)
        check_no_secret(server)
        server.stop()
    test.prove("the JAAS file is found by its property and by KAFKA_OPTS; an unused section may have ${...}; unsecured tokens need their handler; a dynamic change is refused")


@pytest.mark.seconds(1)
def test_config_providers(test):
    secured, secrets = Secured(test), test.scratch / "secrets"
    secrets.mkdir()
    (secrets / "bob").write_text(f"{CANARY}-bob")
    (secrets / "users.properties").write_text(f"carol={CANARY}-ü\n")
    os.environ.update(ALICE=PASSWORD, PARTITIONS="5", RACK=f"{CANARY}-rack")
    users = jaas("PLAIN", user_alice="${env:ALICE}", user_bob=f"${{dir:{secrets}:bob}}", user_carol=f"${{file:{secrets}/users.properties:carol}}")
    server = secured.weir({**PROVIDERS, "config.providers.dir.param.allowed.paths": secrets, "listener.name.sasl.plain.sasl.jaas.config": users,
                           "num.partitions": "${env:PARTITIONS}", "broker.rack": "${env:RACK}"})
    for user, password in (("alice", PASSWORD), ("bob", f"{CANARY}-bob"), ("carol", f"{CANARY}-ü")):
        equal(Connection(secured.address).login(user=user, password=password)["error"], 0, user)
    client = secured.client("PLAIN", **PROVIDERS, **{"sasl.jaas.config": jaas("PLAIN", username="alice", password="${env:ALICE}")})
    weir("topic", "--create", "--topic", "t", "--command-config", client)
    equal(server.wire().topics()["t"][1], 5, "partitions")
    for form in ("text", "json"):
        check("broker.rack" in weir("config", "--describe", "--broker", 1, "--all", "--format", form, "--command-config", client), "configs")
        weir("plan", server.dir / "server.properties", "--format", form)
    check("ALICE" in weir("topic", "--list", "--command-config", client, "-Xconfig.providers.env.param.allowlist.pattern=B.*", code=1), "allow list")
    check("not a regular expression" in weir("topic", "--list", "--command-config", client,
                                             "-Xconfig.providers.env.param.allowlist.pattern=A)|(B", code=1), "an unbalanced allow list")
    check_no_secret(server)
    test.prove("three providers resolve in server.properties and client.properties; no value in the log, the plan or DescribeConfigs")


@pytest.mark.seconds(2)
def test_what_weir_cannot_honor_refuses_startup(test):
    secured, prefix, data = Secured(test), "listener.name.sasl.", test.scratch / "data"
    only = prefix + "sasl.enabled.mechanisms"
    (test.scratch / "allowed").mkdir()
    (test.scratch / "outside").write_text(CANARY)
    (test.scratch / "allowed" / "link").symlink_to(test.scratch / "outside")
    keys = {only: "OAUTHBEARER", "sasl.oauthbearer.jwks.endpoint.url": f"file:{test.scratch}/outside", "sasl.oauthbearer.expected.issuer": "x"}
    refused = [
        ({prefix + "plain.sasl.jaas.config": f'com.example.Ldap required password="{PASSWORD}";'}, "com.example.Ldap"),
        ({prefix + "plain.sasl.jaas.config": f'{MODULES["PLAIN"]} required user_a="{PASSWORD}"'}, "expected an option or ';'"),
        ({prefix + "plain.sasl.jaas.config": ""}, "sasl.jaas.config.file"),
        ({prefix + "plain.sasl.server.callback.handler.class": "com.example.Handler"}, "com.example.Handler"),
        ({"sasl.login.class": "com.example.Login"}, "com.example.Login"),
        ({prefix + "principal.builder.class": "com.example.Builder"}, "com.example.Builder"),
        ({"sasl.jaas.config.file": test.scratch / "absent"}, "absent"),
        ({only: "DIGEST-MD5"}, "DIGEST-MD5"),
        ({only: "OAUTHBEARER"}, "sasl.oauthbearer.jwks.endpoint.url"),
        ({only: "OAUTHBEARER", prefix + "oauthbearer.sasl.jaas.config": jaas("OAUTHBEARER"),
          prefix + "oauthbearer.sasl.server.callback.handler.class": PACKAGE + "oauthbearer.OAuthBearerValidatorCallbackHandler"}, "jwks.endpoint.url"),
        (keys, "sasl.oauthbearer.expected.audience"),
        ({**keys, "sasl.oauthbearer.allow.unverified.audience": "true"}, "not a JSON Web Key Set"),
        ({only: "GSSAPI", prefix + "gssapi.sasl.jaas.config": jaas("GSSAPI", keyTab=test.scratch / "absent", principal="kafka/localhost@X")}, "absent"),
        ({"log.dirs": f"{data}/${{env:DATA}}"}, "config.providers"),
        ({**PROVIDERS, "broker.rack": "${env:WEIR_UNSET}"}, "WEIR_UNSET"),
        ({**PROVIDERS, "num.partitions": "${env:SECRET}"}, "${env:SECRET}"),
        ({**PROVIDERS, only: "${env:SECRET}"}, "${env:SECRET}"),
        ({**PROVIDERS, "config.providers.env.class": "com.example.Vault"}, "com.example.Vault"),
        ({**PROVIDERS, "config.providers.dir.param.allowed.paths": test.scratch / "allowed", "broker.rack": f"${{dir:{test.scratch}/allowed:link}}"},
         "allowed.paths"),
    ]
    base = {**secured.properties, "node.id": 1, "controller.listener.names": "CONTROLLER", "log.dirs": data, "http.listener": ""}
    for changes, part in refused:
        error = weir("server", write_properties(test.scratch / "server.properties", base | changes), code=1, env={"SECRET": PASSWORD})
        check(part in error.splitlines()[-1] and not data.exists(), changes, error.splitlines()[-1])
    (test.scratch / "libgssapi_krb5.so.2").touch()
    kerberos = write_properties(test.scratch / "server.properties", base | {only: "GSSAPI", prefix + "gssapi.sasl.jaas.config": jaas("GSSAPI", principal="a")})
    check("libgssapi-krb5-2" in weir("server", kerberos, code=1, env={"LD_LIBRARY_PATH": str(test.scratch)}), "an unusable Kerberos library")
    server = secured.weir({"delegation.token.secret.key": CANARY})
    check_no_secret(server)
    test.prove(f"{len(refused)} configurations are refused by name, before anything is written; a delegation token secret is not logged")
