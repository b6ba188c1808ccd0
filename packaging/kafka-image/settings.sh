# shellcheck shell=bash
# Sourced by the JVM image's scripts. It looks up the few properties that they need before a server has read them.

mounted_file=/mnt/shared/config/server.properties
# These are the KEY=VALUE arguments of --override.
overrides=()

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

# setting PROPERTY is like `given`, but also reads the mounted file. It removes all white space from the value.
setting() {
  local value
  if ! value=$(given "$1"); then
    [ -f "$mounted_file" ] || return 1
    # The first expressions drop comments and join continued lines.
    value=$(LC_ALL=C sed -nE -e '/^\s*[#!]/d' -e ':join' -e '/\\\r?$/{N; s/\\\r?\n//; b join}' \
      -e "s/^\\s*${1//./\\.}(\\s*[=:]|\\s|\$)/=/p" "$mounted_file" | tail -n 1)
    [ -n "$value" ] || return 1
    value=${value#=}
    value=${value//\\:/:}
  fi
  printf '%s\n' "${value//[[:space:]]/}"
}

# Prints the address of weir's HTTP listener, which is empty if the listener is disabled.
http_address() { setting http.listener || echo 127.0.0.1:9404; }
