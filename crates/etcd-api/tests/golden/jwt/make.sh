#!/bin/sh
# Made the keys here, which protect nothing. `etcd-tokens.txt` has a method, a key and root's token in each line: from
# etcd 3.5.30 with `--auth-token jwt,sign-method=METHOD,priv-key=KEY.key,ttl=876000h`.
set -e
openssl genpkey -algorithm rsa -pkeyopt rsa_keygen_bits:2048 -out rsa.key
openssl rsa -in rsa.key -traditional -out rsa-pkcs1.key
openssl rsa -in rsa.key -RSAPublicKey_out -out rsa-pkcs1.pub
openssl req -x509 -key rsa.key -subj /CN=test -days 1 -out rsa.crt
short=$(openssl genpkey -algorithm rsa -pkeyopt rsa_keygen_bits:1024)
{ echo "$short"; echo "$short" | openssl pkey -pubout; } >rsa-1024.pem
openssl ecparam -name prime256v1 -genkey -out p256-sec1.key
openssl ecparam -name secp384r1 -genkey -out p384-sec1.key
for key in p256 p384; do openssl pkey -in $key-sec1.key -out $key.key; done
openssl genpkey -algorithm ed25519 -out ed25519.key
openssl genpkey -algorithm ed25519 | openssl pkey -pubout -out ed25519-other.pub
for key in rsa p256 p384 ed25519; do openssl pkey -in $key.key -pubout -out $key.pub; done
echo "a secret for tests" >hmac.key
openssl genrsa -3 -out rsa-exponent-3.key 2048
openssl genrsa -primes 3 -out rsa-3-primes.key 2048
openssl pkey -in p256.key -aes128 -passout pass:test -out p256-encrypted.key
openssl ec -in p256.key -aes128 -passout pass:test -out p256-sec1-encrypted.key
