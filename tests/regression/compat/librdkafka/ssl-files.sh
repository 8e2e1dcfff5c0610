#!/bin/sh
# Converts the administrator's certificate in the current directory into the formats that 0097_ssl_verify loads.
set -eu
openssl x509 -in ca.crt -outform der -out ca.der
openssl x509 -in client-admin.crt -outform der -out client-admin.der
openssl pkcs12 -export -in client-admin.crt -inkey client-admin.key -certfile ca.crt -passout env:SSL_password -out client-admin.p12
