#!/bin/sh
# Makes the files beside it with OpenSSL 3.0: the forms that rcgen cannot write. The keys protect nothing.
set -eu
out=$(cd "$(dirname "$0")" && pwd)
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
cd "$work"
cat > ca.cnf <<END
[ca]
default_ca=own
[own]
database=index
serial=serial
new_certs_dir=.
policy=any
unique_subject=no
default_md=sha256
default_crl_days=1
default_startdate=20200101000000Z
default_enddate=21200101000000Z
[any]
commonName=optional
[authority]
basicConstraints=critical,CA:TRUE
[leaf]
subjectAltName=DNS:localhost
[policies]
certificatePolicies=critical,1.2.3.4
[delta]
2.5.29.27=critical,ASN1:INTEGER:1
END
: > index

# issue NAME KEY ISSUER [FLAGS]
issue() {
    name=$1 key=$2 issuer=$3
    shift 3
    openssl req -new -key "$key.key" -subj "/CN=$name" -out request
    if [ "$issuer" = "$name" ]; then set -- -selfsign "$@"; else set -- -cert "$issuer.pem" "$@"; fi
    openssl ca -config ca.cnf -batch -notext -rand_serial -keyfile "$issuer.key" -in request -out "$name.pem" "$@"
}
for key in ca-p256:P-256 ca-p384:P-384 ca-p521:P-521 ca-v1:P-256 p256:P-256 p384:P-384; do
    openssl genpkey -algorithm ec -pkeyopt "ec_paramgen_curve:${key#*:}" -out "${key%:*}.key"
done
for ca in ca-p256 ca-p384 ca-p521; do
    issue $ca $ca $ca -extensions authority
    issue "sha512-${ca#ca-}" p256 $ca -extensions leaf -md sha512
done
issue ca-v1 ca-v1 ca-v1
issue of-v1-root p384 ca-v1 -extensions leaf
issue sha1 p256 ca-p256 -extensions leaf -md sha1
issue policies p256 ca-p256 -extensions policies
issue v1 p256 ca-p256
for key in p256 p384; do
    openssl ec -in $key.key -no_public -out $key-bare-sec1.key
    openssl pkcs8 -topk8 -nocrypt -in $key-bare-sec1.key -out $key-bare-pkcs8.key
done
as_ca="openssl ca -config ca.cnf -cert ca-p256.pem -keyfile ca-p256.key"
$as_ca -revoke sha512-p256.pem
$as_ca -gencrl -out v1.crl
$as_ca -gencrl -crlexts delta -out delta.crl

cat ca-*.pem > "$out/trusted.pem"
cp sha*.pem of-v1-root.pem policies.pem v1.pem p256*.key p384*.key ./*.crl "$out"
