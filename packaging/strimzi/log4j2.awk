# Reads a properties file of Log4j 1 or 2, and prints one line with weir's log levels, its log format, and Log4j's monitorInterval.
# The levels are those of the root logger, of Kafka's authorizer, and of loggers with weir's names.

# Returns the value of a key, or that of the file's own property if the value refers to one.
function value_of(key, value, name) {
  value = settings[key]
  if (!match(value, /^\$\{[^}]*\}/)) return value
  name = substr(value, 3, RLENGTH - 3)
  return (("property." name) in settings ? settings["property." name] : settings[name]) substr(value, RLENGTH + 1)
}

# Returns weir's name for a logger's level, or nothing. Log4j also accepts the short form `logger.x = LEVEL, appender`.
function level_of(logger, level) {
  level = tolower(value_of(logger ".level") != "" ? value_of(logger ".level") : value_of(logger))
  sub(/[ \t]*,.*/, "", level)
  level = level == "all" ? "trace" : level == "fatal" ? "off" : level
  return level ~ /^(off|error|warn|info|debug|trace)$/ ? level : ""
}

/^[ \t]*[^#! \t]/ {
  sub(/^[ \t]+/, "")
  sub(/[ \t\r]+$/, "")
  key = value = $0
  sub(/[=: \t].*/, "", key)
  sub(/^[^=: \t]*[ \t]*[=:]?[ \t]*/, "", value)
  if (!(key in settings)) keys[++count] = key
  settings[key] = value
}

END {
  levels = level_of("rootLogger") != "" ? level_of("rootLogger") : level_of("log4j.rootLogger")
  if (levels == "") levels = "info"
  format = "text"
  for (i = 1; i <= count; i++) {
    key = keys[i]
    value = value_of(key)
    if (key ~ /^appender\..*\.layout\.type$/ && value ~ /^Json/) format = "json"
    if (key ~ /^log4j\.appender\..*\.layout$/ && tolower(value) ~ /json/) format = "json"
    if (key ~ /^log4j\.logger\./) {
      value = substr(key, length("log4j.logger.") + 1)
      level = level_of(key)
    } else if (key ~ /^logger\.[^.]+\.name$/) {
      level = level_of(substr(key, 1, length(key) - length(".name")))
    } else continue
    if (value == "kafka.authorizer.logger") value = "weir::audit"
    if (value ~ /^weir[a-z0-9_:]*$/ && level != "") levels = levels "," value "=" level
  }
  print levels, format, (value_of("monitorInterval") ~ /^[0-9]+$/ ? value_of("monitorInterval") + 0 : 0)
}
