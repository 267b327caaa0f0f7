#!/bin/sh
# Prints Secrets with the certificates for etcd.yaml and its clients, for clusters without cert-manager:
#
#   deploy/kubernetes/certificates.sh default etcd root billing | kubectl apply -f -
#
# The first argument is etcd's namespace. "etcd" stands for the etcd nodes, and every other name for an etcd user. The
# certificates are valid for a year. To renew them or add users, run this again.
#
# The CA's key can sign a certificate for etcd's root, so it is kept away from checkouts and the contexts of image
# builds: in ETCD_CA_DIR, which defaults to ~/.local/share/tenure/etcd-ca. Give each etcd its own, or they accept each
# other's users.
#
# To replace the CA, follow docs/credentials.md. ETCD_ALSO_TRUST names a file with another CA's certificate, which is
# added to each Secret's ca.crt.
set -eu
[ $# -gt 1 ] || { echo "usage: $0 NAMESPACE NAME..." >&2; exit 2; }
namespace=$1
shift
also=
[ -z "${ETCD_ALSO_TRUST:-}" ] || also=$(cat "$ETCD_ALSO_TRUST")
umask 077
ca=${ETCD_CA_DIR:-${XDG_DATA_HOME:-$HOME/.local/share}/tenure/etcd-ca}
mkdir -p "$ca"
cd "$ca" >/dev/null
echo "The CA's key is in $ca. Keep it private." >&2
# A home directory can be a checkout too.
grep -qsx ca.key .gitignore || printf '\nca.key\n' >> .gitignore
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
# The openssl of macOS is LibreSSL 3.3. By default it spells out a curve's parameters, and signs with SHA-1. Go rejects both.
new="-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -pkeyopt ec_param_enc:named_curve -sha256 -nodes"
[ -e ca.crt ] || openssl req -x509 $new -keyout ca.key -out ca.crt -subj "/CN=etcd CA" -days 3650
cat ca.crt > "$work/ca.crt"
[ -z "$also" ] || printf '%s\n' "$also" >> "$work/ca.crt"
for name; do
	usage=clientAuth names= secret=$name-etcd-tls
	if [ "$name" = etcd ]; then
		usage=serverAuth,clientAuth secret=etcd-server-tls names=DNS:localhost
		for ending in "" ".$namespace" ".$namespace.svc" ".$namespace.svc.cluster.local"; do
			names="$names,DNS:etcd$ending,DNS:*.etcd$ending"
		done
	fi
	{
		echo "extendedKeyUsage=$usage"
		[ -z "$names" ] || echo "subjectAltName=$names"
	} > "$work/extensions"
	openssl req $new -keyout "$work/tls.key" -subj "/CN=$name" |
		openssl x509 -req -sha256 -CA ca.crt -CAkey ca.key -set_serial "0x$(openssl rand -hex 16)" -days 365 \
			-extfile "$work/extensions" -out "$work/tls.crt"
	printf -- '---\napiVersion: v1\nkind: Secret\nmetadata:\n  name: %s\ndata:\n' "$secret"
	for file in "$work/ca.crt" "$work/tls.crt" "$work/tls.key"; do
		printf '  %s: %s\n' "${file##*/}" "$(openssl base64 -A -in "$file")"
	done
done
