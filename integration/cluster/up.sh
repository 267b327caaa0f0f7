#!/usr/bin/env bash
# up.sh COMMAND... starts a real three-node Kubernetes cluster, runs a command, and stops the cluster. kubectl and helm
# are in the command's PATH. It requires root, and access to Debian's packages, npm and the Go module proxy.
#
# micromamba installs Kubernetes and Helm. Without it, or with NEWEST=1, newer versions are built from their Go modules,
# which takes an hour or more the first time. containerd, etcd, CoreDNS, kube-router and KEDA are always built.
# Everything is cached in bin/cluster, and an interrupted build resumes. After that, the cluster starts within half a
# minute.
#
# The cluster has its own network, PID and mount namespaces, and no route to the outside. All pods are on one bridge,
# where kube-router enforces network policies. With IPV6=1, nodes, pods and services are IPv6-only. A registry at
# localhost:5000 serves the image tenure:0.1.0 to the user "cluster" with the password "secret".
set -euo pipefail
source "$(dirname "$0")/../node.sh"
newest=1.37.2 # of Kubernetes, also in docs/testing.md
repository=$(cd "$(dirname "$0")/../.." && pwd)
folder=${CLUSTER_DIR:-$repository/bin/cluster} # binaries and images
state=$folder/state                            # and logs of the latest cluster
[[ ${NEWEST:-} ]] || command -v micromamba > /dev/null || export NEWEST=1
if [[ ${NEWEST:-} ]]; then programs=$folder/kubernetes-$newest; else programs=$("$repository/integration/kubernetes.sh"); fi
export PATH=$folder/bin:$programs:$PATH KUBECONFIG=$state/kubeconfig TENURE_CLUSTER=$state
# Under sudo, git refuses to report the version of a repository that another user owns.
export GOFLAGS="${GOFLAGS:-} -buildvcs=false"

# address NODE N prints the address of a node's Nth pod. With NODE 0, it is that of the control plane, or of node N - 1.
if [[ ${IPV6:-} ]]; then
	network=fd18::/64 services=fd19::/112 anywhere=::/0 ipv4=false ipv6=true
	address() { echo "fd18::$(($1 + 1)):$2"; }
	apiserver=[$(address 0 1)]:6443
else
	network=198.18.0.0/16 services=198.19.0.0/16 anywhere=0.0.0.0/0 ipv4=true ipv6=false
	address() { echo "198.18.$1.$2"; }
	apiserver=$(address 0 1):6443
fi
gateway=$(address 0 1)
export TENURE_CLUSTER_GATEWAY=$gateway # where pods reach the command

# These programs are never debugged, and most have little to do. They compile much faster without optimizations.
stripped=(-ldflags '-s -w' -gcflags 'all=-dwarf=false')
unoptimized=(-ldflags '-s -w' -gcflags 'all=-dwarf=false -N -l')

packages() {
	local package missing=()
	for package; do
		[[ $(dpkg-query -W -f '${db:Status-Status}' "$package" 2> /dev/null) == installed ]] || missing+=("$package")
	done
	[[ ${#missing[@]} == 0 ]] || { apt-get update -qq && apt-get install -y -qq --no-install-recommends "${missing[@]}"; }
}

binaries() {
	mkdir -p "$folder"/{bin,src/dns}
	cd "$folder/src"
	cat > dns/main.go <<-END
		package main // CoreDNS with the plugins that the cluster needs

		import (
			"github.com/coredns/coredns/coremain"
			_ "github.com/coredns/coredns/plugin/errors"
			_ "github.com/coredns/coredns/plugin/kubernetes"
		)

		func main() { coremain.Run() }
	END
	cat > go.mod <<-END
		module cluster

		go 1.27.0

		require (
			github.com/containerd/containerd/v2 v2.4.2
			github.com/coredns/coredns v1.15.0
			go.etcd.io/etcd/etcdctl/v3 v3.7.2
			go.etcd.io/etcd/server/v3 v3.7.2
		)
	END
	go build -mod=mod -o "$folder/bin/" "${stripped[@]}" \
		github.com/containerd/containerd/v2/cmd/{containerd,ctr,containerd-shim-runc-v2} \
		go.etcd.io/etcd/server/v3 go.etcd.io/etcd/etcdctl/v3 ./dns
	mv "$folder/bin/server" "$folder/bin/etcd"
}

# Kubernetes' go.mod requires its own modules at v0.0.0, which no proxy serves, so replace them with their releases.
kubernetes() {
	mkdir -p "$folder/source"
	cd "$folder/source"
	local file
	file=$(go mod download -json "k8s.io/kubernetes@v$newest" | sed -n 's/.*"GoMod": "\(.*\)".*/\1/p')
	cat > go.mod <<-END
		module kubernetes

		go 1.27.0

		require (
			helm.sh/helm/v4 v4.3.2
			k8s.io/kubernetes v$newest
		)

		replace (
		$(sed -n "s#^\t\(k8s.io/[a-z-]*\) => ./staging/src/.*#\t\1 => \1 v0.${newest#1.}#p" "$file")
		)
	END
	local version=k8s.io/component-base/version minor=${newest#1.}
	go build -mod=mod -o "$programs.part/" \
		-ldflags "-s -w -X $version.gitVersion=v$newest -X $version.gitMajor=1 -X $version.gitMinor=${minor%%.*} -X $version.gitTreeState=clean" \
		k8s.io/kubernetes/cmd/{kube-apiserver,kube-controller-manager,kube-scheduler,kubelet,kube-proxy,kubectl} \
		helm.sh/helm/v4/cmd/helm
	mv "$programs.part" "$programs"
}

# If the package were installed, it would start a registry for the whole machine.
registry() {
	cd "$folder/src"
	apt-get update -qq
	apt-get download -qq -o APT::Sandbox::User=root docker-registry
	dpkg-deb --fsys-tarfile docker-registry_*.deb | tar -x -C "$folder/bin" --strip-components=3 ./usr/bin/docker-registry
	rm docker-registry_*.deb
}

# KEDA needs older releases of the Kubernetes modules, so it is built in its own module.
kedaModule() { go mod download -json github.com/kedacore/keda/v2@v2.20.2 | sed -n 's/.*"Dir": "\(.*\)".*/\1/p'; }

keda() {
	local module
	module=$(kedaModule)
	go build -C "$module" -o "$folder/bin/keda" "${unoptimized[@]}" ./cmd/operator
	go build -C "$module" -o "$folder/bin/keda-adapter" "${unoptimized[@]}" ./cmd/adapter
}

# disk NAME NODE SIZE creates a volume that a manifest can claim.
disk() {
	mkdir -p "$state/disks/$1"
	kubectl apply -f - > /dev/null <<-END
		apiVersion: v1
		kind: PersistentVolume
		metadata: {name: disk$1}
		spec:
		  capacity: {storage: $3}
		  accessModes: [ReadWriteOnce]
		  local: {path: "$state/disks/$1"}
		  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [$2]}]}]}}
	END
}

# image FILE CONFIG NAME...: packs the folder files in the format of "docker save".
image() {
	local file=$1 config=$2
	shift 2
	printf '{"architecture":"amd64","os":"linux","config":%s,"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
		"$config" "$(sha256sum < layer.tar | cut -d' ' -f1)" > config.json
	printf '[{"Config":"config.json","Layers":["layer.tar"],"RepoTags":["%s"]}]' "$(IFS=, && sed 's/,/","/g' <<< "$*")" > manifest.json
	tar -cf "$file" manifest.json config.json layer.tar
}

# All images but KEDA's have the same files: those of deploy/Dockerfile, etcd, a shell, the worker that counts,
# and examples/service.
images() {
	local program
	program=$(sed -n 's/^ENTRYPOINT \["\(.*\)"\]/\1/p' "$repository/deploy/Dockerfile")
	rm -rf "$folder/images"
	mkdir -p "$folder/images/files"/{bin,tmp,usr/local/bin,var/lib/etcd}
	cd "$folder/images"
	(cd "$repository" && CGO_ENABLED=0 go build -trimpath -ldflags="-s -w" -o "$folder/images/files$program" ./cmd/tenure)
	(cd "$repository" && CGO_ENABLED=0 go build -trimpath -ldflags="-s -w" -o "$folder/images/files/usr/local/bin/" ./examples/service)
	cp "$folder"/bin/{etcd,etcdctl} "$repository/integration/cluster/worker" files/usr/local/bin/
	cp /bin/busybox files/bin/
	ln -s busybox files/bin/sh
	chmod 1777 files/tmp
	tar --owner=0 --group=0 -C files -cf layer.tar .
	image tenure.tar '{"Entrypoint":["'"$program"'"],"User":"65532:65532","Env":["PATH=/usr/local/bin:/bin"]}' \
		$(sed -n 's/.*image: \([^@]*\).*/\1/p' "$repository"/{deploy/kubernetes,examples/service}/*.yaml | sort -u)
	image pause.tar '{"Entrypoint":["/bin/busybox","tail","-f","/dev/null"],"User":"65532:65532"}' cluster.local/pause:1
	tar --owner=0 --group=0 -C "$folder/bin" -cf layer.tar keda keda-adapter
	image keda.tar '{"User":"65532:65532"}' ghcr.io/kedacore/keda:main ghcr.io/kedacore/keda-metrics-apiserver:main
	rm -r files layer.tar config.json manifest.json
	local module
	module=$(kedaModule)
	cp "$module/config/crd/bases/keda.sh_scaledobjects.yaml" .
	kubectl kustomize "$module/config/minimal" | sed 's/imagePullPolicy: Always/imagePullPolicy: Never/' > keda.yaml
}

start() { # start NAME COMMAND...
	"${@:2}" > "$state/logs/$1" 2>&1 &
}

plane() {
	mkdir -p "$state"/{logs,disks,pods}
	cd "$state"
	ip link set lo up
	# Otherwise the bridge takes the lowest address of its ports. When that changes, pods with IPv6 lose their gateway for a while.
	ip link add pods0 address 02:00:00:00:00:01 type bridge
	for ((n = 0; n <= 3; n++)); do ip address add "$(address 0 $((n + 1)))/${network#*/}" dev pods0 ${IPV6:+nodad}; done
	ip link set pods0 up
	ip route add "$services" dev pods0 # to services; without a route, the API server's packets never reach kube-proxy's rules
	sysctl -qw net.ipv4.ip_forward=1 ${IPV6:+net.ipv6.conf.all.forwarding=1}
	openssl genrsa -out accounts.key 2048 2> /dev/null
	openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=proxy -keyout proxy.key -out proxy.crt 2> /dev/null
	echo 'admin,admin,admin,"system:masters"' > tokens
	cat > kubeconfig <<-END
		apiVersion: v1
		kind: Config
		clusters: [{name: here, cluster: {server: "https://$apiserver", insecure-skip-tls-verify: true}}]
		users: [{name: admin, user: {token: admin}}]
		contexts: [{name: here, context: {cluster: here, user: admin}}]
		current-context: here
	END
	cat > Corefile <<-END
		.:53 {
			errors
			kubernetes cluster.local {
				kubeconfig $state/kubeconfig here
				ttl 5
			}
		}
	END
	echo "cluster:$(perl -e 'print crypt "secret", q($2b$04$) . "." x 22')" > registry.users # only bcrypt will do
	cat > registry.yaml <<-END
		version: 0.1
		http: {addr: "localhost:5000"}
		storage: {filesystem: {rootdirectory: "$state/registry"}}
		auth: {htpasswd: {realm: cluster, path: "$state/registry.users"}}
	END
	start registry docker-registry serve registry.yaml
	start etcd etcd --data-dir="$state/etcd"
	start apiserver kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address="$gateway" --cert-dir="$state/certificates" \
		--service-cluster-ip-range="$services" --token-auth-file=tokens --authorization-mode=RBAC --allow-privileged --kubelet-preferred-address-types=InternalIP \
		--service-account-issuer=https://kubernetes --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key \
		--proxy-client-cert-file=proxy.crt --proxy-client-key-file=proxy.key --requestheader-client-ca-file=proxy.crt \
		--requestheader-username-headers=X-Remote-User --requestheader-group-headers=X-Remote-Group --requestheader-extra-headers-prefix=X-Remote-Extra-
	until kubectl get --raw /readyz > /dev/null 2>&1; do sleep 0.2; done
	kubectl create -f "$folder/images/keda.sh_scaledobjects.yaml" > /dev/null
	start controllers kube-controller-manager --kubeconfig=kubeconfig --service-account-private-key-file=accounts.key \
		--root-ca-file=certificates/apiserver.crt --leader-elect=false --horizontal-pod-autoscaler-sync-period=5s
	start scheduler kube-scheduler --kubeconfig=kubeconfig --leader-elect=false
	start dns dns -conf Corefile
	for n in 1 2 3; do
		start "node$n" unshare --mount --pid --fork --kill-child --mount-proc "$repository/integration/cluster/up.sh" --node "$n"
		disk "$n" "node$n" 20Gi # for etcd.yaml
	done
	disk backups node1 50Gi # for etcd-backup.yaml
	until [[ $(kubectl get nodes --no-headers 2> /dev/null | grep -c ' Ready') == 3 ]]; do sleep 0.5; done
	# Last, because it exits when its node gets an address.
	start proxy kube-proxy --kubeconfig=kubeconfig --proxy-mode=nftables --hostname-override=node1 --masquerade-all \
		--conntrack-max-per-core=0 --conntrack-tcp-timeout-established=0s --conntrack-tcp-timeout-close-wait=0s # only for the whole machine
	# kube-router enforces the policies of the pods on its node. This node has the addresses of all others.
	kubectl create -f - > /dev/null <<-END
		apiVersion: v1
		kind: Node
		metadata: {name: bridge}
		spec: {unschedulable: true}
		status: {addresses: [$(for n in 2 3 4; do printf '{type: InternalIP, address: "%s"},' "$(address 0 $n)"; done)]}
	END
	start policies kube-router --kubeconfig=kubeconfig --hostname-override=bridge --run-router=false --run-service-proxy=false \
		--service-cluster-ip-range="$services" --enable-ipv4=$ipv4 --enable-ipv6=$ipv6
}

node() { # is process 1 of a node: when it is killed, the pods and mounts of the node go with it
	local name=node$1 own=$state/node$1 ip
	ip=$(address 0 $(($1 + 1)))
	mount --make-rshared /
	mkdir -p "$own"/{lib,cni}
	mount -t tmpfs tmpfs /run
	mount --bind "$own/lib" /var/lib
	cat > "$own/cni/pods.conflist" <<-END
		{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "pods0", "hairpinMode": true, "ipam": {
			"type": "host-local", "routes": [{"dst": "$anywhere"}],
			"ranges": [[{"subnet": "$network", "rangeStart": "$(address "$1" 1)", "rangeEnd": "$(address "$1" 254)", "gateway": "$gateway"}]]}}]}
	END
	cat > "$own/containerd.toml" <<-END
		version = 3
		[plugins.'io.containerd.cri.v1.runtime']
		  restrict_oom_score_adj = true # In a container without SYS_RESOURCE, runc cannot set the scores that the kubelet asks for.
		[plugins.'io.containerd.cri.v1.runtime'.cni]
		  bin_dirs = ['/usr/lib/cni']
		  conf_dir = '$own/cni'
		[plugins.'io.containerd.cri.v1.images'.pinned_images]
		  sandbox = 'cluster.local/pause:1'
	END
	cat > "$own/kubelet.yaml" <<-END
		apiVersion: kubelet.config.k8s.io/v1beta1
		kind: KubeletConfiguration
		address: "$ip"
		containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
		authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
		authorization: {mode: AlwaysAllow}
		healthzPort: 0
		podLogsDir: $state/pods/$name
		clusterDomain: cluster.local
		clusterDNS: ["$gateway"]
		resolvConf: ""
		failSwapOn: false
		# Otherwise the kubelet deletes images and stops pods if the machine's disk is nearly full.
		imageGCHighThresholdPercent: 100
		evictionHard: {nodefs.available: 0%, nodefs.inodesFree: 0%, imagefs.available: 0%, imagefs.inodesFree: 0%}
		# Containers need no cgroup hierarchy here, so the machine's cgroup version does not matter.
		failCgroupV1: false
		cgroupDriver: cgroupfs
		cgroupsPerQOS: false
		enforceNodeAllocatable: [none]
	END
	containerd --config "$own/containerd.toml" &
	until ctr version > /dev/null 2>&1; do sleep 0.2; done
	for file in "$folder"/images/*.tar; do ctr -n k8s.io images import "$file"; done
	sed -n 's/.*image: \(.*\):\(.*\)@\(.*\)/\1:\2 \1@\3/p' "$repository"/deploy/kubernetes/*.yaml | sort -u |
		while read -r name digest; do ctr -n k8s.io images tag "$name" "$digest"; done
	[[ $1 != 1 ]] ||
		ctr -n k8s.io images push --local --plain-http --user cluster:secret {localhost:5000,registry.example.com}/tenure:0.1.0
	kubelet --config="$own/kubelet.yaml" --kubeconfig="$KUBECONFIG" --hostname-override="$name" --node-ip="$ip"
}

case $1 in
--node) node "$2" ;;
--inside)
	plane
	cd "$repository"
	"${@:2}"
	;;
*)
	packages runc containernetworking-plugins ipset iptables nftables iproute2 busybox-static openssl procps
	export CGO_ENABLED=0
	[[ -x $folder/bin/etcd ]] || (binaries)
	[[ -x $folder/bin/docker-registry ]] || (registry)
	[[ -e $programs ]] || (kubernetes)
	[[ -x $folder/bin/kube-router ]] ||
		GOBIN=$folder/bin go install "${unoptimized[@]}" github.com/cloudnativelabs/kube-router/v2/cmd/kube-router@v2.10.0
	[[ -x $folder/bin/keda-adapter ]] || (keda)
	(images)
	# The cluster has no route to the registries that the command's modules and packages come from.
	node_at_least 26 "$folder/node"
	(cd "$repository" && go mod download && npm ci --silent --prefix integration/hubsim)
	rm -rf "$state"
	# The kubelet changes these for the whole machine, and leaves cgroups behind.
	settings=$(sysctl vm.overcommit_memory vm.panic_on_oom kernel.panic{,_on_oops} kernel.keys.root_max{keys,bytes})
	trap 'sysctl -qp - <<< "$settings"; find /sys/fs/cgroup -depth -path "*/k8s.io*" -type d -exec rmdir {} + 2> /dev/null' EXIT
	unshare --net --mount --pid --fork --kill-child --mount-proc "$0" --inside "$@"
	;;
esac
