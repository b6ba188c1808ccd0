#!/usr/bin/env bash
# Starts the server of one pod. It adds what Helm cannot know: the node id, the roles, the rack and the content of the Secrets.
# templates/_pod.tpl sets the variables that it reads. During an upgrade, it also runs in the pods and images of earlier releases.
# With the arguments `check-removal COUNT`, it only checks that the brokers from the id COUNT on have no replicas.
set -euo pipefail
export LC_ALL=C WEIR_DEPLOYMENT=chart

config=/etc/weir/config
values=/etc/weir/script
keystore=/run/weir/keystore.pem
plain=org.apache.kafka.common.security.plain.PlainLoginModule
id=${POD_NAME##*-}

say() { printf 'weir chart: %s\n' "$*" >&2; }
die() { say "$@"; exit 1; }

# Refuses a pod that is not part of the release, and a volume that was part of another quorum.
check_quorum() {
  local file=/var/lib/weir/replicas stored
  [ "$id" -lt "$(<"$values/pods")" ] || die "$POD_NAME is not a node of this release: scale the StatefulSet back, and add pods with the value brokers"
  if [ -s "$file" ] && [ -e /var/lib/weir/data/meta.properties ]; then
    stored=$(<"$file")
    [ "$stored" = "$REPLICAS" ] \
      || die "this volume belongs to a release with replicas=$stored, but replicas is $REPLICAS: set it back, because a quorum cannot change"
  else
    echo "$REPLICAS" >"$file"
    sync "$file"
  fi
}

# The directory with the current version of the TLS Secret. The kubelet writes each version to a new one.
tls_version() { dirname "$(readlink -f "$TLS_DIR/tls.crt")"; }

# write_keystore DIRECTORY: Kafka's controller needs the key and its chain in one file, and the key as PKCS#8, which is not
# cert-manager's default.
write_keystore() {
  (umask 077 && { openssl pkey -passin pass: -in "$1/tls.key" && cat "$1/tls.crt"; } >"$keystore.new") && mv "$keystore.new" "$keystore"
}

# follow_tls DIRECTORY: replaces the key store whenever the Secret changes. weir and its controller notice the new file.
follow_tls() {
  local written=$1 current
  set +e
  while :; do
    sleep 5
    current=$(tls_version)
    [ "$current" != "$written" ] || continue
    written=$current
    write_keystore "$current" || say "cannot read tls.key and tls.crt of the changed Secret, so the previous certificate stays in use"
  done
}

start_tls() {
  local version key needed=(tls.crt tls.key)
  ! grep -q "^ssl.truststore.location=$TLS_DIR/" "$config/server.properties" || needed+=(ca.crt)
  for key in "${needed[@]}"; do
    [ -s "$TLS_DIR/$key" ] || die "the Secret in tls.secretName has no $key: it needs ${needed[*]}"
  done
  version=$(tls_version)
  write_keystore "$version" || die "tls.key of the Secret in tls.secretName must be a PEM key without a password"
  follow_tls "$version" &
}

# quoted_password USER: prints the password as a JAAS string within a property's value, so each escape has two backslashes.
# A final line break is not part of the password. The dollar sign is escaped because it could begin a reference to a config provider.
quoted_password() {
  local password escape=\\\\
  [ -f "$USERS_DIR/$1" ] || die "the Secret in sasl.secretName has no password for $1, which is in sasl.nodeUsers: add that key"
  password=$(<"$USERS_DIR/$1")
  [[ -n $password && $password != *[[:cntrl:]]* ]] || die "the password of $1 is empty or has a control character: correct the Secret"
  password=${password//\\/"$escape$escape"}
  password=${password//\"/"$escape\""}
  printf '"%s"' "${password//\$/"${escape}044"}"
}

# accepted PREFIX USER...: prints the JAAS options that let these users log in.
accepted() {
  local user
  for user in "${@:2}"; do
    printf ' %s%s=' "$1" "$user"
    quoted_password "$user"
  done
}

# The passwords go into variables, which weir reads as properties and never logs.
start_sasl() {
  local files=("$USERS_DIR"/*) module nodes options own listener mechanism name scram_users=()
  [[ -e ${files[0]} ]] || files=()
  # The nodes are super users. Without PLAIN, their password works only on their own listeners.
  for name in "${files[@]##*/}"; do
    [[ $REPLICAS -gt 1 && $CLIENT_MECHANISMS != *PLAIN* && " $NODE_USERS " = *" $name "* ]] || scram_users+=("$name")
  done
  [[ ${#files[@]} != 0 || $CLIENT_MECHANISMS != *PLAIN* ]] \
    || die "the Secret in sasl.secretName has no users: add a key for each, with the password as its value"
  for mechanism in $CLIENT_MECHANISMS; do
    if [ "$mechanism" = PLAIN ]; then
      module="$plain required$(accepted user_ "${files[@]##*/}");"
    else
      module="org.apache.kafka.common.security.scram.ScramLoginModule required$(accepted weir_user_ "${scram_users[@]}");"
    fi
    for listener in $CLIENT_LISTENERS; do
      name=${listener}_${mechanism//-/___}
      export "KAFKA_LISTENER_NAME_${name}_SASL_JAAS_CONFIG=$module"
    done
  done
  if [ "$REPLICAS" -gt 1 ]; then
    read -ra nodes <<<"$NODE_USERS"
    options=$(accepted user_ "${nodes[@]}")
    own=$(quoted_password "${nodes[0]}")
    for listener in INTERNAL CONTROLLER; do
      export "KAFKA_LISTENER_NAME_${listener}_PLAIN_SASL_JAAS_CONFIG=$plain required username=\"${nodes[0]}\" password=$own$options;"
    done
  fi
}

# Prints the label RACK_LABEL of this pod's machine. The images have no HTTP client with TLS other than openssl.
machine_label() {
  local account=/var/run/secrets/kubernetes.io/serviceaccount host=$KUBERNETES_SERVICE_HOST
  [[ $host != *:* ]] || host=[$host]
  printf 'GET /api/v1/nodes/%s?pretty=true HTTP/1.0\r\nHost: kubernetes.default.svc\r\nAuthorization: Bearer %s\r\n\r\n' "$MACHINE_NAME" "$(<$account/token)" \
    | timeout 20 openssl s_client -quiet -verify_quiet -verify_return_error -CAfile $account/ca.crt -verify_hostname kubernetes.default.svc \
      -connect "$host:$KUBERNETES_SERVICE_PORT" \
    | sed -n '/^    "labels": {/,/^    }/s|^ *"'"${RACK_LABEL//./\\.}"'": "\(.*\)",\?$|\1|p'
}

# Prints the pod's rack, if it has one. The volume remembers it, so that a container can restart while the API server is down.
rack() {
  local racks found file=/var/lib/weir/rack
  if [ -n "${RACKS-}" ]; then
    read -ra racks <<<"$RACKS"
    echo "${racks[id % ${#racks[@]}]}"
  elif [ -n "${RACK_LABEL-}" ]; then
    found=$(machine_label) || true
    [ -z "$found" ] || echo "$MACHINE_NAME $RACK_LABEL $found" >"$file" || true
    [ -n "$found" ] || found=$(grep -sF "$MACHINE_NAME $RACK_LABEL " "$file") \
      || die "cannot read the label $RACK_LABEL of the node $MACHINE_NAME: add that label, let the pod reach the API server, or change rackLabel"
    echo "${found##* }"
  fi
}

# Gives the volume an id, which weir names if it refuses to format it. The value formatVolume so never applies to a later volume.
name_volume() {
  local file=/var/lib/weir/volume-id
  # A full volume must still start.
  [ -s "$file" ] || printf '%s-%08x\n' "$POD_NAME" "$SRANDOM" >"$file" || return 0
  WEIR_VOLUME_ID=$(<"$file")
  export WEIR_VOLUME_ID
  [ "$WEIR_VOLUME_ID" != "$(<"$values/format-volume")" ] || properties+=(--override log.dirs.auto.format=true)
}

# check_removal COUNT: logs in as a node, which may describe every topic.
check_removal() {
  local servers state user=${NODE_USERS-} found
  servers=$(grep -o 'INTERNAL://[^,]*' "$config/advertised.listeners" | cut -d/ -f3 | paste -sd,)
  [ -z "${TLS_DIR-}" ] || write_keystore "$(tls_version)"
  state=$({
    sed -n -e 's/^listener.security.protocol.map=.*INTERNAL:\([A-Z_]*\).*/security.protocol=\1/p' \
      -e '/^ssl\.\(keystore\|truststore\|endpoint\)\./p' "$config/server.properties"
    [ -z "$user" ] || printf '%s\n' sasl.mechanism=PLAIN "sasl.jaas.config=$plain required username=\"${user%% *}\" password=$(quoted_password "${user%% *}");"
  } | as_latin_1 | weir cluster -b "$servers" --command-config /dev/stdin --timeout 30000) \
    || die "cannot ask the cluster whether the removed brokers have replicas: try again when it is ready"
  [[ $state == *"BROKER "*" REPLICAS "* && $state != *"cannot be checked"* ]] || die "cannot count the replicas: $state"
  found=$(awk -v kept="$1" '/^BROKER /, /^$/ { if ($1 ~ /^[0-9]+$/ && $1 >= kept && $(NF - 3) > 0) printf "broker %s has %s replicas; ", $1, $(NF - 3) }' <<<"$state")
  [ -z "$found" ] || die "${found}move them with weir reassign before you lower the value brokers"
}

# Escapes the characters outside ASCII, because a properties file is not UTF-8.
as_latin_1() {
  local unit
  for unit in $(iconv -f UTF-8 -t UTF-16BE | od -An -v -tx2 --endian=big); do
    if ((16#$unit < 128)); then printf '%b' "\\x${unit:2}"; else printf '%s' "\\u$unit"; fi
  done
}

if [ "${1-}" = check-removal ]; then
  check_removal "$2"
  exit
fi
check_quorum
[ -z "${TLS_DIR-}" ] || start_tls
[ -z "${USERS_DIR-}" ] || start_sasl

# A replaced pod has a new address, and by default the controller's JVM would try the old one for 30 s.
export EXTRA_ARGS="-Dsun.net.inetaddr.ttl=5 -Dsun.net.inetaddr.negative.ttl=1 ${EXTRA_ARGS-}"

if [ "$id" -lt "$REPLICAS" ]; then
  mapfile -t advertised <"$config/advertised.listeners"
  properties=("$config/server.properties")
else
  mapfile -t advertised <"$values/advertised.listeners"
  # A new broker must format its volume. It does not vote, and weir still refuses that if it had a partition's only replica.
  sed -e '/^process\.roles=/s/,controller//' -e '/^listeners=/s|,CONTROLLER://:9093||' -e '/^log\.dirs\.auto\.format=false$/d' \
    "$config/server.properties" >/tmp/server.properties
  properties=(/tmp/server.properties)
fi
properties+=(--override "node.id=$id" --override "advertised.listeners=${advertised[id]}")
rack=$(rack)
[ -z "$rack" ] || properties+=(--override "broker.rack=$rack")
name_volume

exec weir server "${properties[@]}" --container-limit "$MEMORY_LIMIT_BYTES"
