# "Renewing certificates" in distdb-etcd(8), and new keys between the members.
# shellcheck shell=bash disable=SC2154,SC2034  # rehearse.sh shares its variables.

served_serial() {
    timeout 20 openssl s_client -connect "$NET.$1:2379" -CAfile ca.crt -verify_return_error \
        -cert client.crt -key client.key </dev/null | openssl x509 -noout -serial
}

for n in "${running[@]}"; do
    step "the gateway of node$n gets a new key and certificate"
    install_certificate "$n"
    expect "$(openssl x509 -in shared/gateway.crt -noout -serial)" served_serial "$n"
done
step 'the members rotate their keys'
in_rush operate 1 'distdbctl member rotate-key --all --timeout 1m'
