#!/bin/sh
# Prints Secrets with the certificates for etcd.yaml and its clients, for clusters without cert-manager:
#
#   deploy/kubernetes/certificates.sh default etcd root billing | kubectl apply -f -
#
# The first argument is etcd's namespace. "etcd" stands for the etcd nodes, and every other name for an etcd user. The
# certificates are valid for a year. To renew them or add users, run this again in the same directory: its subdirectory
# etcd-ca holds the CA's key, which must stay private.
set -eu
[ $# -gt 1 ] || { echo "usage: $0 NAMESPACE NAME..." >&2; exit 2; }
namespace=$1
shift
umask 077
mkdir -p etcd-ca
new="-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes"
[ -e etcd-ca/ca.crt ] || openssl req -x509 $new -keyout etcd-ca/ca.key -out etcd-ca/ca.crt -subj "/CN=etcd CA" -days 3650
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
	} > etcd-ca/extensions
	openssl req $new -keyout etcd-ca/tls.key -subj "/CN=$name" |
		openssl x509 -req -CA etcd-ca/ca.crt -CAkey etcd-ca/ca.key -set_serial "0x$(openssl rand -hex 16)" -days 365 \
			-extfile etcd-ca/extensions -out etcd-ca/tls.crt
	printf -- '---\napiVersion: v1\nkind: Secret\nmetadata:\n  name: %s\ndata:\n' "$secret"
	for file in ca.crt tls.crt tls.key; do
		printf '  %s: %s\n' "$file" "$(openssl base64 -A -in "etcd-ca/$file")"
	done
	rm etcd-ca/tls.* etcd-ca/extensions
done
