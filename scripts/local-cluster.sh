#!/usr/bin/env bash
# Runs three combined nodes on 127.0.0.1, until Ctrl-C.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/local-cluster.sh [OPTION]...

Runs three weir brokers on 127.0.0.1, each with an Apache Kafka controller, until Ctrl-C. Any one node may fail.
A later run keeps the data.
Needs Java 17 or newer, and Maven to fetch the controller unless --kafka-libs is given.

  --dir DIR                data, properties and logs [./weir-cluster]
  --ports A,B,C            the brokers' ports [9092,9093,9094]
  --http-ports A,B,C       their ports for /metrics, /memory and /health [9404,9405,9406]
  --controller-port PORT   the first of three consecutive ports for the controllers [9095]
  --controller-ports A,B,C the controllers' ports, one by one
  --kafka-libs DIR         the libs directory of Apache Kafka 3.9 or newer [Kafka 4.4.0 from Maven Central, into DIR/kafka]
  --weir FILE              the binary [$WEIR_BIN, target/release/weir, or weir on the PATH]
END
}
die() { printf 'local-cluster: %s\n' "$*" >&2; exit 1; }

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
dir=weir-cluster port_list=9092,9093,9094 http_list=9404,9405,9406 controller_port=9095 controller_list=''
libs='' weir=${WEIR_BIN:-}
while [ $# -gt 0 ]; do
  case $1 in
    -h | --help) usage; exit 0 ;;
    --dir) dir=${2-} ;;
    --ports) port_list=${2-} ;;
    --http-ports) http_list=${2-} ;;
    --controller-port) controller_port=${2-} ;;
    --controller-ports) controller_list=${2-} ;;
    --kafka-libs) libs=${2-} ;;
    --weir) weir=${2-} ;;
    *) printf 'local-cluster: unknown option %s\n\n' "$1" >&2; usage >&2; exit 2 ;;
  esac
  [ -n "${2-}" ] || die "$1 needs a value"
  shift 2
done

IFS=, read -ra ports <<<"$port_list"
IFS=, read -ra http_ports <<<"$http_list"
check_port() { [[ $1 =~ ^[1-9][0-9]{0,4}$ && $1 -le 65535 ]] || die "'$1' is not a port from 1 to 65535"; }
check_port "$controller_port"
IFS=, read -ra controller_ports <<<"${controller_list:-$controller_port,$((controller_port + 1)),$((controller_port + 2))}"
[[ ${#ports[@]} == 3 && ${#http_ports[@]} == 3 && ${#controller_ports[@]} == 3 ]] ||
  die "--ports, --http-ports and --controller-ports take three ports each"
for port in "${ports[@]}" "${http_ports[@]}" "${controller_ports[@]}"; do check_port "$port"; done
if [ -z "$weir" ]; then
  weir=$root/target/release/weir
  [ -x "$weir" ] || weir=weir
fi
command -v "$weir" >/dev/null || die "cannot run $weir: build it with cargo build --release -p weir, or pass --weir"
command -v java >/dev/null || die "java is missing: Kafka's controller needs Java 17 or newer"
dir=$(realpath -m -- "$dir")
[[ $dir != *[,:\\]* ]] || die "$dir contains a comma, colon or backslash, which log.dirs or Java's class path cannot hold: choose another --dir"
mkdir -p "$dir"
exec 9>"$dir/.lock"
flock -n 9 || die "a cluster is already running in $dir"

fetch_kafka() {
  command -v mvn >/dev/null || die "mvn is missing: install Maven, or pass --kafka-libs"
  echo "Fetching Apache Kafka's controller from Maven Central"
  mkdir -p "$dir/kafka"
  {
    echo '<project><modelVersion>4.0.0</modelVersion><groupId>weir</groupId><artifactId>controller</artifactId><version>1</version><dependencies>'
    printf '<dependency><groupId>%s</groupId><artifactId>%s</artifactId><version>%s</version></dependency>\n' \
      org.apache.kafka kafka_2.13 4.4.0 org.slf4j slf4j-api 2.0.17 \
      org.apache.logging.log4j log4j-core 2.25.3 org.apache.logging.log4j log4j-slf4j2-impl 2.25.3
    echo '</dependencies></project>'
  } >"$dir/kafka/pom.xml"
  mvn -q -B -f "$dir/kafka/pom.xml" dependency:copy-dependencies -DincludeScope=runtime -DoutputDirectory=partial >&2 || die "Maven failed"
  mv "$dir/kafka/partial" "$dir/kafka/libs"
}
if [ -z "$libs" ]; then
  libs=$dir/kafka/libs
  [ -d "$libs" ] || fetch_kafka
fi
compgen -G "$libs/kafka-metadata-*.jar" >/dev/null || die "$libs does not hold Apache Kafka's jars"
libs=$(realpath -- "$libs")

# properties NAME ID ROLES PROPERTY...
properties() {
  printf '%s\n' "node.id=$2" "process.roles=$3" "log.dirs=$dir/$1" "controller.quorum.voters=$voters" \
    controller.listener.names=CONTROLLER listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT \
    default.replication.factor=3 min.insync.replicas=2 "${@:4}" >"$dir/$1.properties"
}
# A directory of an earlier version of this script keeps its one separate controller, because a static quorum cannot grow.
has_separate_controller() { [ -e "$dir/controller/meta.properties" ]; }
if has_separate_controller; then
  voters=100@127.0.0.1:${controller_ports[0]}
  properties controller 100 controller "listeners=CONTROLLER://127.0.0.1:${controller_ports[0]}"
else
  voters=1@127.0.0.1:${controller_ports[0]},2@127.0.0.1:${controller_ports[1]},3@127.0.0.1:${controller_ports[2]}
  # An id in Kafka's text form, which must not begin with a dash.
  [ -s "$dir/cluster-id" ] || { printf '\x10'; head -c 15 /dev/urandom; } | base64 | tr '+/' '-_' | tr -d = >"$dir/cluster-id"
fi
for n in 1 2 3; do
  listeners=listeners=PLAINTEXT://127.0.0.1:${ports[n - 1]} http=http.listener=127.0.0.1:${http_ports[n - 1]}
  if has_separate_controller; then
    properties "broker-$n" "$n" broker "$listeners" "$http"
  else
    properties "broker-$n" "$n" broker,controller "$listeners,CONTROLLER://127.0.0.1:${controller_ports[n - 1]}" "$http" \
      "kafka.libs=$libs" "cluster.id=$(<"$dir/cluster-id")"
  fi
done

declare -A pids
# The brokers together, so that each still finds a quorum for its controlled shutdown.
# shellcheck disable=SC2317 # called by the trap
stop() {
  trap '' INT TERM HUP
  local stopping=()
  for name in broker-1 broker-2 broker-3; do
    if [ -n "${pids[$name]-}" ] && kill "${pids[$name]}" 2>/dev/null; then stopping+=("${pids[$name]}"); fi
  done
  for pid in "${stopping[@]}"; do wait "$pid" || true; done
  if [ -n "${pids[controller]-}" ] && kill "${pids[controller]}" 2>/dev/null; then wait; fi
}
trap stop EXIT
trap 'exit 0' INT TERM HUP

# start NAME COMMAND...: in a session of its own, so that Ctrl-C reaches only this script.
start() {
  setsid setpriv --pdeathsig TERM "${@:2}" "$dir/$1.properties" >>"$dir/$1.log" 2>&1 </dev/null &
  pids[$1]=$!
}
if has_separate_controller; then
  start controller java -Xmx256m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Dlog4j2.level=WARN -cp "$libs/*" kafka.Kafka
fi
for n in 1 2 3; do start "broker-$n" "$weir" server; done

for port in "${ports[@]}"; do
  until timeout 2 "$weir" topic -b "127.0.0.1:$port" --list >/dev/null 2>&1; do
    for name in "${!pids[@]}"; do
      kill -0 "${pids[$name]}" 2>/dev/null || die "$name exited; $dir/$name.log ends:"$'\n'"$(tail -5 "$dir/$name.log")"
    done
    sleep 0.2
  done
done

bootstrap=127.0.0.1:${ports[0]},127.0.0.1:${ports[1]},127.0.0.1:${ports[2]}
for n in 1 2 3; do echo "broker $n: pid ${pids[broker-$n]}, http://127.0.0.1:${http_ports[n - 1]}/, log $dir/broker-$n.log"; done
cat <<END
Try:
  seq 3 | weir produce -b $bootstrap -t orders
  weir cluster -b $bootstrap
The cluster is ready. Ctrl-C stops it.
END
# Any one node may be killed to watch a failover.
wait
die "all nodes have exited: see the logs in $dir"
