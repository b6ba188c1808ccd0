#!/usr/bin/env bash
# Starts the server of one pod. It adds what Helm cannot know: the node id, the budget and the content of the Secrets.
# templates/statefulset.yaml sets the variables that it reads.
set -euo pipefail
export LC_ALL=C

config=/etc/weir/config
keystore=/run/weir/keystore.pem
id=${POD_NAME##*-}

say() { printf 'weir chart: %s\n' "$*" >&2; }
die() { say "$@"; exit 1; }

# Refuses a pod that is not part of the quorum, and a volume that was part of another quorum.
check_quorum() {
  local file=/var/lib/weir/replicas stored
  [ "$id" -lt "$REPLICAS" ] || die "$POD_NAME is not a node of this release, whose replicas is $REPLICAS: scale the StatefulSet back"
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

# accepted USER...: prints the JAAS options that let these users log in.
accepted() {
  local user
  for user; do
    printf ' user_%s=' "$user"
    quoted_password "$user"
  done
}

# The passwords go into variables, which weir reads as properties and never logs.
start_sasl() {
  local module=org.apache.kafka.common.security.plain.PlainLoginModule files nodes options own listener
  if [[ $CLIENT_MECHANISMS == *PLAIN* ]]; then
    files=("$USERS_DIR"/*)
    [ -e "${files[0]}" ] || die "the Secret in sasl.secretName has no users: add a key for each, with the password as its value"
    options=$(accepted "${files[@]##*/}")
    for listener in $CLIENT_LISTENERS; do
      export "KAFKA_LISTENER_NAME_${listener}_PLAIN_SASL_JAAS_CONFIG=$module required$options;"
    done
  fi
  if [ "$REPLICAS" -gt 1 ]; then
    read -ra nodes <<<"$NODE_USERS"
    options=$(accepted "${nodes[@]}")
    own=$(quoted_password "${nodes[0]}")
    for listener in INTERNAL CONTROLLER; do
      export "KAFKA_LISTENER_NAME_${listener}_PLAIN_SASL_JAAS_CONFIG=$module required username=\"${nodes[0]}\" password=$own$options;"
    done
  fi
}

check_quorum
[ -z "${TLS_DIR-}" ] || start_tls
[ -z "${USERS_DIR-}" ] || start_sasl

# A replaced pod has a new address, and by default the controller's JVM would try the old one for 30 s.
export EXTRA_ARGS="-Dsun.net.inetaddr.ttl=5 -Dsun.net.inetaddr.negative.ttl=1 ${EXTRA_ARGS-}"

mapfile -t advertised <"$config/advertised.listeners"
properties=("$config/server.properties" --override "node.id=$id" --override "advertised.listeners=${advertised[id]}")
plan=$(weir plan "${properties[@]}" --container-limit "$MEMORY_LIMIT_BYTES" --format json)
budget=$(sed -n 's/^  "limit_bytes": \([0-9]*\).*/\1/p' <<<"$plan")
exec weir server "${properties[@]}" --override "memory.budget.bytes=$budget"
