#!/usr/bin/env bash
# Fetches the test suites of foreign clients, each from its package registry and at one version, and builds them:
# franz-go (the Go module), librdkafka (in the npm package of its JavaScript client) and kafka-python (its source
# distribution). Idempotent; everything lands under target/interop/upstream. Runs after tests/setup.sh.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$root/tests/install.sh"
here=$root/tests/upstream
up=$dir/upstream
mkdir -p "$up"

# --- franz-go: the test binary of kgo, at the version that tests/interop/go/go.mod names -----------------------
if done_with upstream-franz-go "$root"/tests/interop/go/go.{mod,sum} && [ -x "$up/kgo.test" ]; then
  say "the suite of franz-go is there"
else
  say "building the suite of franz-go"
  (cd "$root/tests/interop/go" && again go test -vet=off -mod=readonly -c -o "$up/kgo.test" github.com/twmb/franz-go/pkg/kgo) || die "go test -c failed"
  mark_done upstream-franz-go "$root"/tests/interop/go/go.{mod,sum}
fi

# --- librdkafka: the listed tests of 2.15.1 and its C++ wrapper, linked with its makers' build of the same release ---
librdkafka=@confluentinc/kafka-javascript@1.10.1
wheel=confluent-kafka==2.15.1
# These only choose what the tests are compiled with.
flags="--disable-gssapi --disable-curl --disable-lz4-ext --disable-optimization --disable-debug-symbols"
# Debian's RapidJSON has an error in a template that nothing uses, which GCC 15 and newer report.
flags+=" --CXXFLAGS=-Wno-template-body"
numbers=$(grep -ho '^[0-9]\{4\}' "$here"/librdkafka*.txt | sort -u | xargs)
debian zlib1g-dev /usr/include/zlib.h libzstd-dev /usr/include/zstd.h libssl-dev /usr/include/openssl/ssl.h \
  rapidjson-dev /usr/include/rapidjson/document.h g++ /usr/bin/g++ make /usr/bin/make
# The suite's test_wait_event reads the clock twice. If it is preempted in between, it polls with a timeout of -1, which never ends.
patch='s|eventq, \((int)(abs_timeout - test_clock()) / 1000\));|eventq, (timeout_ms = \1) < 0 ? 0 : timeout_ms);|'
# Waits that the suite's timeout multiplier does not scale, and that are not what these tests check.
waits='s|rd_sleep(1); /\* Sleep to simulate|rd_sleep(5); /* Sleep to simulate|; s|wait_multiplier = 3;|wait_multiplier = 10;|;
  s|p->clusterid(1000);|p->clusterid(should_succeed ? 10000 : 1000);|'
stamp="$librdkafka $wheel $flags $numbers $patch $waits"
if [ "$(cat "$dir/.stamp-upstream-librdkafka" 2>/dev/null)" = "$stamp" ] && [ -x "$up/librdkafka/tests/test-runner" ]; then
  say "the suite of librdkafka is there"
else
  say "building the suite of librdkafka"
  rm -rf "$up/librdkafka" "$up/npm"; mkdir -p "$up/npm"
  (
    cd "$up/npm" && again npm pack --silent "$librdkafka" && tar xzf ./*.tgz package/deps/librdkafka && mv package/deps/librdkafka "$up/" &&
    again "$dir/venv/bin/pip" -q --disable-pip-version-check install --no-deps --only-binary :all: --target wheel "$wheel" &&
    cp wheel/confluent_kafka.libs/* "$up/librdkafka/src/" &&
    cd "$up/librdkafka" && ./configure $flags && (cd src && ln -s librdkafka-*.so.1 librdkafka.so) &&
    make -j2 -C src-cpp librdkafka++.so && make -C tests/interceptor_test && cd tests &&
    sed -i "$patch" test.c && grep -q '< 0 ? 0 : timeout_ms);' test.c && sed -i "$waits" {0040,0060,0083,0097}-*.c* &&
    sources=$(for number in $numbers; do ls "$number"-*.c*; done) &&
    make="make -j2 -o ../src/librdkafka.a -o ../src-cpp/librdkafka++.a" &&
    # The runner skips a test whose main function is not linked.
    $make test.o && objcopy --wildcard --weaken-symbol='main_*' test.o &&
    $make -o test.o test-runner TESTSRCS_C="$(grep '\.c$' <<<"$sources" | xargs)" TESTSRCS_CXX="$(grep '\.cpp$' <<<"$sources" | xargs)"
  ) >"$up/librdkafka.log" 2>&1 || { tail -30 "$up/librdkafka.log" >&2; die "librdkafka's tests were not built"; }
  rm -rf "$up/npm"
  echo "$stamp" > "$dir/.stamp-upstream-librdkafka"
fi

# --- kafka-python: its integration tests; the package leaves out two modules, which are ours --------------------
inputs=("$here/requirements.txt" "$here"/kafka-python/test/*.py)
if done_with upstream-kafka-python "${inputs[@]}" && [ -x "$up/venv/bin/pytest" ]; then
  say "the suite of kafka-python is there"
else
  say "installing the suite of kafka-python"
  rm -rf "$up/kafka-python" "$up/venv" "$up/sdist"; mkdir -p "$up/kafka-python"
  (
    python3 -m venv "$up/venv"
    again "$up/venv/bin/pip" -q --disable-pip-version-check install --no-compile --no-cache-dir -r "$here/requirements.txt"
    again "$up/venv/bin/pip" -q --disable-pip-version-check download --no-deps --no-binary :all: -d "$up/sdist" "$(grep ^kafka-python== "$here/requirements.txt")"
    tar xzf "$up"/sdist/*.tar.gz -C "$up/kafka-python" --strip-components=1 --wildcards '*/test/*'
    cp "$here"/kafka-python/test/*.py "$up/kafka-python/test/"
  ) >"$up/kafka-python.log" 2>&1 || { tail -30 "$up/kafka-python.log" >&2; die "kafka-python's suite was not installed"; }
  rm -rf "$up/sdist"
  mark_done upstream-kafka-python "${inputs[@]}"
fi
say "upstream suites are ready in $up"
