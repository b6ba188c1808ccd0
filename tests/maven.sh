# shellcheck shell=bash
# Sourced after install.sh, with `home` set: downloads jars from Maven.

# fetch NAME MAVEN_OPTION GROUP:ARTIFACT:VERSION[:CLASSIFIER]...: puts the jars into NAME/libs.
fetch() {
  local name=$1 option=$2 group artifact version classifier
  shift 2
  mkdir -p "${home:?}/$name"
  {
    printf '<project xmlns="http://maven.apache.org/POM/4.0.0"><modelVersion>4.0.0</modelVersion>\n'
    printf '<groupId>weir</groupId><artifactId>acceptance</artifactId><version>1</version><dependencies>\n'
    printf '%s\n' "$@" | while IFS=: read -r group artifact version classifier; do
      printf '<dependency><groupId>%s</groupId><artifactId>%s</artifactId><version>%s</version>%s</dependency>\n' \
        "$group" "$artifact" "$version" "${classifier:+<classifier>$classifier</classifier>}"
    done
    printf '</dependencies></project>\n'
  } > "$home/$name/pom.xml"
  if done_with "java-$name" "$home/$name/pom.xml" && [ -d "$home/$name/libs" ]; then return; fi
  say "fetching $name"
  rm -rf "$home/$name/libs"
  again mvn -q -B -f "$home/$name/pom.xml" dependency:copy-dependencies -DoutputDirectory=libs "$option" >"$home/$name/mvn.log" 2>&1 \
    || { tail -30 "$home/$name/mvn.log" >&2; die "cannot fetch $name"; }
  mark_done "java-$name" "$home/$name/pom.xml"
}
