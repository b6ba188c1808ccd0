# shellcheck shell=bash
# Sourced by the JVM image's scripts. It looks up the few properties that they need before a server has read them.

shared_file=/mnt/shared/config/server.properties
# apache/kafka reads this file only if nothing else sets a property.
default_file=/etc/kafka/docker/server.properties
# These are the KEY=VALUE arguments of --override.
overrides=()

# is_property NAME succeeds if apache/kafka takes a property from this variable. weir decides what the others mean.
is_property() {
  case $1 in
    KAFKA_CFG_* | *_OPTS | *_LOG4J_* | KAFKA_JMX_* | KAFKA_HOME | KAFKA_VERSION | KAFKA_DEBUG | KAFKA_ENABLE_KRAFT | *_CLUSTER_ID) false ;;
    *_PORT | *_PORT_* | *_SERVICE_HOST | KAFKA_MOUNTED_CONF_DIR*) false ;;
    *) [[ $1 == KAFKA_?* ]] ;;
  esac
}

# Prints the variables that set a property, except those that the guide tells users to add when they change to this image.
competing_variables() {
  local entry name
  while IFS= read -r -d '' entry; do
    name=${entry%%=*}
    case $name in
      KAFKA_MEMORY_BUDGET_BYTES | KAFKA_HTTP_LISTENER | KAFKA_LOG_DIRS | KAFKA_KAFKA_CONTROLLER_ENABLE) ;;
      *) if [[ $name == KAFKA_CFG_* ]] || is_property "$name"; then printf '%s\n' "$name"; fi ;;
    esac
  done < <(env -0)
}

# refuse_to_drop NAME... exits if one of these variables secures the broker or locates its data, and the mounted file does not say the
# same. Earlier images of weir applied the variable, so an upgrade would open the broker or start it without its data.
refuse_to_drop() {
  local name value property
  for name in "$@"; do
    value=$(printenv "$name")
    [[ $name =~ SASL|SSL|AUTHORIZER|_ACL_|SUPER_USERS|LOG_DIRS?$ || ${value^^} =~ SASL|SSL ]] || continue
    property=${name#KAFKA_}
    property=${property#CFG_}
    property=${property//_/[._-]}
    [ "$(file_setting "${property,,}")" != "${value//[[:space:]]/}" ] || continue
    echo "error: $mounted_file would replace $name, but has another value or none; move the setting into the file, or remove one of the two" >&2
    exit 1
  done
}

# choose_file ARGUMENT... sets `mounted_file`, which need not exist. Bitnami ignores the variables if it finds its file, so the script
# then starts again without them: `unset` cannot remove a name with a dash.
choose_file() {
  local names
  bitnami_dir=${KAFKA_MOUNTED_CONF_DIR:-/bitnami/kafka/config}
  mounted_file=$shared_file
  if grep -qs '[^[:space:]]' "$shared_file"; then
    return
  elif [ -s "$bitnami_dir/server.properties" ]; then
    mounted_file=$bitnami_dir/server.properties
    mapfile -t names < <(competing_variables)
    if [ ${#names[@]} -gt 0 ]; then
      refuse_to_drop "${names[@]}"
      echo "warning: as in Bitnami's image, $mounted_file replaces these variables: ${names[*]}" >&2
      exec env "${names[@]/#/--unset=}" "$0" "$@"
    fi
    export CLUSTER_ID=${KAFKA_CLUSTER_ID:-${KAFKA_KRAFT_CLUSTER_ID:-${CLUSTER_ID-}}}
  elif [ -s "$default_file" ]; then
    mounted_file=$default_file
  fi
}

# variable_of PROPERTY prints the name of the property's variable, without a prefix.
variable_of() {
  local name=${1//_/__}
  name=${name//-/___}
  name=${name//./_}
  printf '%s\n' "${name^^}"
}

# given PROPERTY prints the value from --override or a variable, and fails if there is none.
given() {
  local index name
  for ((index = ${#overrides[@]} - 1; index >= 0; index--)); do
    if [[ ${overrides[index]} == "$1="* ]]; then
      printf '%s\n' "${overrides[index]#*=}"
      return
    fi
  done
  name=$(variable_of "$1")
  printenv "KAFKA_CFG_$name" | grep . || printenv "KAFKA_$name"
}

# file_setting PATTERN prints the value of the matching property in the mounted file, without white space, and fails if there is none.
file_setting() {
  local value
  [ -f "$mounted_file" ] || return 1
  # The first expressions drop comments and join continued lines.
  value=$(LC_ALL=C sed -nE -e '/^\s*[#!]/d' -e ':join' -e '/\\\r?$/{N; s/\\\r?\n//; b join}' \
    -e "s/^\\s*$1(\\s*[=:]|\\s|\$)/=/p" "$mounted_file" | tail -n 1)
  [ -n "$value" ] || return 1
  value=${value#=}
  value=${value//\\:/:}
  printf '%s\n' "${value//[[:space:]]/}"
}

# setting PROPERTY is like `given`, but also reads the mounted file. It removes all white space from the value.
setting() {
  local value
  value=$(given "$1") || value=$(file_setting "${1//./\\.}") || return 1
  printf '%s\n' "${value//[[:space:]]/}"
}

# Prints the address of weir's HTTP listener, which is empty if the listener is disabled.
http_address() { setting http.listener || echo 127.0.0.1:9404; }
