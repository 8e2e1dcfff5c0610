#!/bin/sh
# Makes the certificates of client_certificates.rs in the current directory, which has ca.crt and ca.key.
set -eu

p256="ec -pkeyopt ec_paramgen_curve:P-256"
p521="ec -pkeyopt ec_paramgen_curve:P-521"
echo "basicConstraints=CA:FALSE" > leaf.ext
echo "basicConstraints=critical,CA:TRUE" > ca.ext
{ cat ca.ext; echo "extendedKeyUsage=serverAuth"; } > server.ext
{ cat ca.ext; echo "1.2.3.4=critical,ASN1:NULL"; } > critical.ext

# Arguments: name, key type, issuer, further options. Without extensions, OpenSSL before 3.2 writes version 1.
issue() {
    name=$1 key=$2 issuer=$3
    shift 3
    openssl req -new -nodes -newkey $key -keyout "$name.key" -subj "/CN=$name" -out "$name.csr"
    openssl x509 -req -in "$name.csr" -CA "$issuer.crt" -CAkey "$issuer.key" -CAcreateserial -out "$name.crt" "$@"
}

issue version-1 rsa:2048 ca
issue ca-true "$p256" ca -extfile ca.ext
issue expired "$p256" ca -days -1
issue revoked "$p256" ca -set_serial 7
issue server-only "$p256" ca -extfile server.ext
issue critical "$p256" ca -extfile critical.ext
issue p-521 "$p521" ca -extfile leaf.ext
issue sha-1 "$p256" ca -extfile leaf.ext -sha1

# From a CA that has the name of the real one, and another key.
openssl x509 -in ca.crt -signkey ca-true.key -out impostor.crt
cp ca-true.key impostor.key
issue forged "$p256" impostor

# A client must not be able to issue certificates with its own.
issue grandchild "$p256" version-1 -extfile leaf.ext
cat version-1.crt >> grandchild.crt

# A self-signed certificate that is itself trusted, as in a Kafka truststore.
openssl req -x509 -nodes -newkey $p256 -keyout pinned.key -subj /CN=pinned -out pinned.crt
openssl req -new -nodes -newkey $p256 -keyout pinned-leaf.key -subj /CN=pinned-leaf -out pinned-leaf.csr
openssl x509 -req -in pinned-leaf.csr -signkey pinned-leaf.key -extfile leaf.ext -out pinned-leaf.crt
cat ca.crt pinned.crt pinned-leaf.crt > clients.crt

# One that is no CA is trusted only for itself.
issue pinned-child "$p256" pinned-leaf -extfile ca.ext
issue pinned-grandchild "$p256" pinned-child -extfile leaf.ext
cat pinned-child.crt >> pinned-grandchild.crt
