#!/usr/bin/env bash
# Writes certificates, CRLs and key stores into the current directory, and prints the cases. $1 is the number of random chains.
# A case is: name|trust store|the peer's key and chain|CRLs|host name.
set -euo pipefail

CA=basicConstraints=critical,CA:TRUE
SIGNS=keyUsage=critical,keyCertSign,cRLSign
printf '%s\n' '[ca]' default_ca=own '[own]' database=index new_certs_dir=. rand_serial=yes default_md=sha256 policy=any unique_subject=no \
  '[any]' commonName=optional '[req]' distinguished_name=any "string_mask=\${ENV::MASK}" \
  '[part]' issuingDistributionPoint=critical,@point '[point]' fullname=URI:http://127.0.0.1:1/a.crl \
  '[leaves]' issuingDistributionPoint=critical,onlyuser:TRUE '[authorities]' issuingDistributionPoint=critical,onlyCA:TRUE > openssl.cnf
export MASK=utf8only
# Each call of openssl would otherwise spend most of its time on parsing the system's trusted certificates.
export SSL_CERT_FILE=/dev/null
: > index
quiet() { openssl "$@" 2> error > /dev/null || { cat error >&2; echo "openssl $*" >&2; exit 1; }; }
day() { date -u -d "$1 days" +%Y%m%d%H%M%SZ; }

# certificate NAME ISSUER EXTENSION...: "-" is the issuer of a self-signed one. KEY, SAME_KEY, SUBJECT, SIGN, DAYS and V1 vary it.
certificate() {
  local name=$1 issuer=$2 key sign extensions=(-extfile extensions)
  shift 2
  read -ra key <<< "-newkey ${KEY:-ec -pkeyopt ec_paramgen_curve:P-256}"
  read -ra sign <<< "${SIGN:-}"
  [ -z "${SAME_KEY:-}" ] || key=(-key "$SAME_KEY.key")
  quiet req -new -config openssl.cnf "${key[@]}" -nodes -keyout "$name.key" -utf8 -multivalue-rdn -subj "${SUBJECT:-/CN=$name}" -out request
  printf '%s\n' subjectKeyIdentifier=hash "$@" > extensions
  [ -z "${V1:-}" ] || extensions=()
  if [ -n "${DAYS:-}" ]; then
    [ "$issuer" = - ] && sign=(-selfsign -keyfile "$name.key") || sign=(-cert "$issuer.crt" -keyfile "$issuer.key")
    quiet ca -batch -notext -config openssl.cnf "${sign[@]}" -in request -out "$name.crt" "${extensions[@]}" \
      -startdate "$(day "${DAYS% *}")" -enddate "$(day "${DAYS#* }")"
  else
    [ "$issuer" = - ] && sign+=(-signkey "$name.key") || sign+=(-CA "$issuer.crt" -CAkey "$issuer.key")
    quiet x509 -req -in request "${sign[@]}" -set_serial $((++serial)) -days 30 "${extensions[@]}" -out "$name.crt"
  fi
}
serial=100

# present NAME "TRUSTED..." "CHAIN...": a case. CRLS and HOST vary it; STORE replaces the trusted certificates.
present() {
  local it file=case$((++count))
  for it in $2; do echo "$(< "$it.crt")"; done > "$file-trust.pem"
  { echo "$(< "${3%% *}.key")"; for it in $3; do echo "$(< "$it.crt")"; done; } > "$file.pem"
  echo "$1|${STORE:-$file-trust.pem}|$file.pem|${CRLS:-}|${HOST:-}"
}
count=0

# leaf NAME EXTENSION...: a case of a certificate from the root.
leaf() { certificate leaf root "${@:2}"; present "$1" root leaf; }
# anchor NAME EXTENSION...: a case of a certificate from a self-signed, trusted one.
anchor() { certificate anchor - "${@:2}"; KEY='' SUBJECT='' DAYS='' V1='' certificate leaf anchor; present "$1" anchor leaf; }
# below NAME EXTENSION...: a case of a certificate from the intermediate "middle".
below() { certificate leaf middle "${@:2}"; present "$1" root "leaf middle"; }
middle() { certificate middle root "$@"; }

certificate own -
certificate root - $CA $SIGNS
certificate inter root $CA $SIGNS
certificate deep inter $CA $SIGNS
certificate plain root
certificate second inter
certificate third deep

# What is in the trust store
present "a certificate from the root" root plain
present "an unknown issuer" own plain
SUBJECT=/CN=root certificate forged - $CA
present "another key with the root's name" forged plain
present "two roots of one name" "forged root" plain
present "a trusted self-signed certificate" own own
present "a trusted certificate without its issuer" plain plain
present "a trusted intermediate" inter second
anchor "issued by a trusted certificate with CA:FALSE" basicConstraints=critical,CA:FALSE
anchor "issued by a trusted certificate without basicConstraints"
present "issued by a trusted certificate that is sent too" anchor "leaf anchor"
present "issued by a trusted certificate, out of order" anchor "leaf own anchor"
anchor "issued by a trusted certificate with keyCertSign only" $SIGNS
certificate leaf plain
present "issued by a trusted certificate from an authority" plain leaf
present "issued by a trusted certificate whose root is trusted" "root plain" "leaf plain"
anchor "a root without keyCertSign" $CA keyUsage=digitalSignature
anchor "a root without key usage" $CA
anchor "a root with an unknown critical extension" $CA 1.2.3.4=critical,DER:0500
V1=yes anchor "a root of version 1"
DAYS="-9 -2" anchor "an expired root" $CA
V1=yes leaf "a certificate of version 1"
cp leaf.crt old.crt; cp leaf.key old.key
present "a trusted certificate of version 1" old old
certificate leaf old
present "issued by a trusted version 1 certificate from an authority" old leaf
present "an intermediate of version 1" root "leaf old"
DAYS="-9 -2" certificate leaf -
present "a trusted certificate that has expired" leaf leaf
certificate leaf - extendedKeyUsage=codeSigning keyUsage=keyEncipherment
present "a trusted certificate for other uses" leaf leaf

# The chain
present "an intermediate" root "second inter"
present "a missing intermediate" root second
present "the root is sent too" root "third deep inter root"
present "intermediates out of order" root "third inter deep"
present "an unrelated certificate" root "second own inter"
present "the forged root is sent too" root "plain forged"
SUBJECT=/CN=root SAME_KEY=root certificate crossed own $CA
present "a cross-signed root is sent" root "plain crossed own"
SUBJECT=/CN=inter certificate twin root $CA
present "two intermediates of one name" root "second own twin inter"
for it in 1 2 3 4 5; do SUBJECT=/CN=inter certificate "namesake$it" - $CA; done
present "many namesakes before the intermediate" root "second own $(echo namesake{1..5}) inter"
for subject in "/CN=ROOT" "/CN= root " "/CN=r oot"; do
  SUBJECT=$subject SAME_KEY=root certificate renamed - $CA
  present "the root's name is '$subject'" renamed plain
done
MASK=nombstr SUBJECT=/CN=root SAME_KEY=root certificate renamed - $CA
present "the root's name is a PrintableString" renamed plain
leaf "the issuer's serial number" authorityKeyIdentifier=issuer:always
present "the serial number of an earlier root" renamed leaf
present "the serial number of an earlier root, out of order" renamed "leaf own"
certificate leaf inter authorityKeyIdentifier=keyid,issuer:always
SUBJECT=/CN=inter SAME_KEY=inter certificate reissued root $CA
present "the serial number of an earlier intermediate" root "leaf reissued"
present "the serial number of an earlier intermediate, out of order" root "leaf own reissued"
leaf "the identifier of another key" 2.5.29.35=DER:3006800401020304
present "the identifier of another key, out of order" root "leaf own"
chain=root
for length in 1 2 3 4 5 6 7 8 9 10; do
  certificate "step$length" "${chain%% *}" $CA
  chain="step$length $chain"
  present "a chain of $length and the root" root "$chain"
  [ "$length" -lt 6 ] || [ "$length" -gt 7 ] || present "a chain of $length out of order" root "${chain/ / own }"
done
middle basicConstraints=CA:FALSE; below "an intermediate with CA:FALSE"
middle; below "an intermediate without basicConstraints"
middle $CA keyUsage=digitalSignature; below "an intermediate without keyCertSign"
middle $CA extendedKeyUsage=serverAuth; below "an intermediate for servers"
middle $CA 1.2.3.4=critical,DER:0500; below "an intermediate with an unknown critical extension"
DAYS="-9 -2" middle $CA; below "an expired intermediate"
middle $CA,pathlen:0; below "pathlen 0"
certificate sub middle $CA; certificate leaf sub
present "pathlen 0 is exceeded" root "leaf sub middle"
present "a trusted authority's pathlen is exceeded" middle "leaf sub"
present "a trusted authority's pathlen is exceeded, out of order" middle "leaf own sub"
SUBJECT=/CN=middle certificate sub middle $CA; certificate leaf sub
present "a self-issued intermediate below pathlen 0" root "leaf sub middle"

# The peer's own certificate
DAYS="-9 -2" leaf "expired"
DAYS="2 9" leaf "not valid yet"
for extension in $CA keyUsage={digitalSignature,keyEncipherment,keyAgreement} nsCertType={client,server,critical\,client} \
  extendedKeyUsage={clientAuth,serverAuth,anyExtendedKeyUsage,codeSigning,msSGC,critical\,clientAuth\,serverAuth} \
  1.2.3.4={,critical\,}DER:0500 2.5.29.15={,critical\,}DER:0500 crlDistributionPoints=critical,URI:http://127.0.0.1:1/a.crl \
  subjectAltName=critical,DNS:a certificatePolicies=critical,1.2.3 policyConstraints=requireExplicitPolicy:0; do
  leaf "$extension" "$extension"
done
leaf "critical policies with a qualifier" certificatePolicies=critical,@policy '[policy]' policyIdentifier=1.2.3 CPS.1=http://127.0.0.1:1/
SUBJECT=/ leaf "no subject" subjectAltName=DNS:a
SUBJECT=/ leaf "no subject and a critical alternative name" subjectAltName=critical,DNS:a
SUBJECT='/DC=org/O=A, B \+ "C"; <d>/OU=#1=x+UID=u/emailAddress=a@b.c/CN= Zoë ' leaf "a subject with signs"

# Algorithms
for key in P-256 P-384 P-521 rsa:2048 rsa:1024 ed25519 ed448 rsa-pss; do
  [[ $key = P-* ]] && option="ec -pkeyopt ec_paramgen_curve:$key" || option=$key
  KEY=$option certificate "$key" - $CA
  certificate leaf "$key"
  present "the root's key is $key" "$key" leaf
  SAME_KEY=$key leaf "the peer's key is $key"
done
for signed in P-256:{-sha1,-sha224,-sha384,-sha512} P-384:{-sha384,-sha512} P-521:{-sha384,-sha512} \
  rsa:2048:{-md5,-sha1,-sha512,"-sigopt rsa_padding_mode=pss -sigopt rsa_pss_saltlen=digest"}; do
  options=${signed##*:}
  SIGN=${options//=/:} certificate leaf "${signed%:*}"
  present "signed with ${signed%% *}" "${signed%:*}" leaf
done
SIGN=-sha1 SAME_KEY=rsa:2048 certificate anchor - $CA; certificate leaf anchor
present "a root that signed itself with SHA-1" anchor "leaf anchor"

# Name constraints
for kind in permitted excluded; do
  middle $CA "nameConstraints=critical,$kind;DNS:example.com,$kind;IP:10.0.0.0/255.0.0.0,$kind;email:example.com,$kind;URI:.example.com"
  for name in DNS:{example.com,A.Example.COM,aexample.com,'*.example.com'} IP:{10.1.2.3,11.1.2.3,::1} email:a@{,b.}example.com \
    URI:{spiffe://a.example.com/b,spiffe://example.com/b,urn:a}; do
    SUBJECT=/O=a below "$kind: $name" "subjectAltName=$name"
  done
  for subject in /CN={admin,a.example.com,'an admin',10.1.2.3,11.1.2.3} /O=a/emailAddress=a@example.{com,org}; do
    SUBJECT=$subject below "$kind: $subject"
  done
  for name in 1234 11.1 10.1 10.1.65535 10.1.65536 167772161 4294967296 0{10,11}.1.2.3 0000000000001234 10.1.2.3.4 \
    ::ffff:{10,011}.1.2.3 00001::1 fe80::1%1 00:11:22:33:44:55; do
    SUBJECT=/CN=$name below "$kind: the common name $name"
  done
  SUBJECT=/CN=admin below "$kind: a common name beside a DNS name" subjectAltName=DNS:a.example.com
  middle $CA "nameConstraints=critical,$kind;dirName:name" '[name]' O=Example
  for subject in /O={Example,EXAMPLE,Other,Ｅxample}/CN=a /CN=a/O=Example /O=Example+OU=b/CN=a; do
    SUBJECT=$subject below "$kind directory: $subject"
  done
done
middle $CA "nameConstraints=permitted;IP:10.0.0.0/255.0.0.0"
for name in 1234 11.1 10.1 011.1.2.3 11.1.65536 4294967296 0000000000001234; do
  SUBJECT=/CN=$name below "only addresses are constrained: $name"
done
# The subject is a name too.
middle $CA "nameConstraints=$(seq -s, -f 'permitted;DNS:n%g' 500)"
for names in 500 501; do below "$names names and 500 constraints" "subjectAltName=$(seq -s, -f DNS:n%g $((names - 1)))"; done
middle $CA "nameConstraints=permitted;DNS:example.com"
certificate sub middle $CA "nameConstraints=permitted;DNS:other.com"; certificate leaf sub subjectAltName=DNS:other.com
present "an intermediate widens its constraints" root "leaf sub middle"
anchor "a root's constraints and a common name" $CA "nameConstraints=permitted;DNS:example.com"
certificate leaf anchor subjectAltName=DNS:other.com
present "a root's constraints are violated" anchor leaf

# Host names
for name in DNS:{b1.example.com,B1.EXAMPLE.com,b2.example.com,'*.example.com','b*.example.com','c*.example.com','*.*.com'} IP:127.0.0.1; do
  SUBJECT=/CN=b1.example.com HOST=b1.example.com leaf "host: $name" "subjectAltName=$name"
done
HOST=127.0.0.1 present "host: its address" root leaf
HOST=127.0.0.2 present "host: another address" root leaf
HOST=example.com leaf "host: DNS:*.com" 'subjectAltName=DNS:*.com'
SUBJECT=/CN=127.0.0.1 HOST=127.0.0.1 leaf "host: an address as the common name"
SUBJECT=/CN=b1.example.com/CN=b HOST=b1.example.com leaf "host: an earlier common name"
SUBJECT='/CN=*.example.com' HOST=b1.example.com leaf "host: a wildcard as the common name"
HOST=a.b1.example.com present "host: two labels for a wildcard" root leaf

# Policies
middle $CA policyConstraints=critical,requireExplicitPolicy:5 inhibitAnyPolicy=critical,2; below "policy constraints that do not apply yet"
middle $CA policyConstraints=critical,requireExplicitPolicy:0 certificatePolicies=1.2.3
below "a required policy" certificatePolicies=1.2.3
below "another policy than the required one" certificatePolicies=1.2.4
RANDOM=1
pick() { shift $((RANDOM % $#)); extensions+=("$1"); }
for ((round = 0; round < $1; round++)); do
  chain=root
  for name in upper lower leaf; do
    extensions=("$CA")
    pick "" certificatePolicies={1.2.3,1.2.3,1.2.4,1.2.3\,1.2.4,2.5.29.32.0,1.2.3\,1.2.4,2.5.29.32.0,2.5.29.32.0,2.5.29.32.0\,1.2.3}
    pick "" "" "" "" policyConstraints=requireExplicitPolicy:{0,1,2,3} policyConstraints=requireExplicitPolicy:1,inhibitPolicyMapping:{0,1}
    pick "" "" "" policyMappings={1.2.3:1.2.4,1.2.4:1.2.3} inhibitAnyPolicy={0,critical\,0,critical\,1}
    certificate "$name" "${chain%% *}" "${extensions[@]}"
    chain="$name $chain"
  done
  present "random policies $round" root "$chain"
done

# crl NAME ISSUER "REVOKED..." OPTION...
crl() {
  local it signer=(-config openssl.cnf -cert "$2.crt" -keyfile "$2.key")
  : > index
  for it in $3; do quiet ca "${signer[@]}" -revoke "$it.crt"; done
  quiet ca "${signer[@]}" -gencrl -crldays 7 -out "$1.crl" "${@:4}"
}
certificate revoked root
certificate pointing root crlDistributionPoints=URI:http://127.0.0.1:1/a.crl
crl root root "revoked twin"
crl inter inter third
crl forged forged ""
crl both root inter; cat inter.crl >> both.crl
crl expired root "" -crl_lastupdate "$(day -9)" -crl_nextupdate "$(day -2)"
crl early root "" -crl_lastupdate "$(day 2)" -crl_nextupdate "$(day 9)"
for scope in part leaves authorities; do crl "$scope" root "" -crlexts "$scope"; done
quiet crl -in root.crl -outform DER -out der.crl
cat root.crl inter.crl > all.crl
cat expired.crl root.crl > renewed.crl
for list in root der renewed; do CRLS=$list.crl present "revoked in $list.crl" root revoked; done
for list in root der renewed inter forged expired early part leaves authorities; do CRLS=$list.crl present "not in $list.crl" root plain; done
CRLS=part.crl present "its distribution point's CRL" root pointing
for list in all root inter both; do CRLS=$list.crl present "an intermediate and $list.crl" root "second inter"; done
CRLS=root.crl present "a trusted certificate that is revoked" "root revoked" revoked
CRLS=both.crl present "a trusted intermediate that is revoked" inter second
CRLS=root.crl present "a trusted certificate without a CRL" own own
crl namesake forged plain; cat root.crl >> namesake.crl
CRLS=namesake.crl present "listed by another key with the root's name" root plain
CRLS=namesake.crl present "a trusted certificate that another key lists" "root plain" plain
certificate first - $CA $SIGNS
serial=$((serial - 1)); certificate same first; certificate leaf first
crl first first same
CRLS=first.crl present "the root's serial number is revoked" first leaf
CRLS=first.crl present "revoked with the root's serial number" first same
for usage in "" keyUsage=keyCertSign; do
  middle $CA "$usage"
  crl "middle$usage" middle ""; cat root.crl >> "middle$usage.crl"
  CRLS=middle$usage.crl below "the CRL of an intermediate with '$usage'"
done

# Stores. The test adds keytool's.
export=(pkcs12 -export -passout pass:changeit)
quiet "${export[@]}" -nokeys -in root.crt -out unmarked.p12
quiet "${export[@]}" -inkey second.key -in second.crt -certfile inter.crt -out chain.p12
for store in unmarked.p12 keytool.p12 keytool.jks; do STORE=$store present "the root in $store" "" plain; done
STORE=chain.p12 present "a key's certificate in the trust store" "" second
STORE=chain.p12 present "a key's issuer in the trust store" "" "third deep"
for key in P-256 P-521 rsa:2048 rsa:1024 ed25519 rsa-pss; do
  quiet "${export[@]}" -inkey "$key.key" -in "$key.crt" -out "store-$key.p12"
done
for cipher in 3DES RC2-40 RC2-128 RC4-128; do
  quiet "${export[@]}" -legacy -inkey own.key -in own.crt -keypbe "PBE-SHA1-$cipher" -certpbe "PBE-SHA1-$cipher" -out "store-$cipher.p12"
done
for cipher in SHA1-3DES SHA1-RC4-128 MD5-DES; do
  quiet pkcs8 -topk8 -provider legacy -provider default -v1 "PBE-$cipher" -in own.key -passout pass:changeit -out "store-$cipher.pem"
  cat own.crt >> "store-$cipher.pem"
done
cat own.key own.crt > own.pem
