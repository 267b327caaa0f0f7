#!/usr/bin/env bash
# Renders the plain manifests of the fleets and the monitor from the chart.
#
#   deploy/generate.sh [DIRECTORY]    # defaults to deploy/kubernetes; HELM overrides the helm command
set -euo pipefail
deploy=$(dirname "$0")
out=${1:-$deploy/kubernetes}

# objects RELEASE TEMPLATE [HELM FLAGS...] prints the objects of a template.
objects() {
	local release=$1 template=$2
	shift 2
	"${HELM:-helm}" template "$release" "$deploy/chart" --namespace default \
		--values "$deploy/kubernetes/values/$release.yaml" --show-only "templates/$template" "$@" |
		sed '1d; /^# Source: /d; /app.kubernetes.io\/managed-by: /d; /helm.sh\/chart: /d; s/ *$//; /^$/d'
}

# render FILE RELEASE TEMPLATE [HELM FLAGS...] reads the file's header from standard input.
render() {
	local file=$1 release=$2 header objects
	shift
	header=$(sed 's/^/# /; s/ *$//')
	objects=$(objects "$@")
	printf '# Generated from the chart and values/%s.yaml by "make manifests". Edit a copy, not this file.\n#\n%s\n%s\n' \
		"$release" "$header" "$objects" >"$out/$file"
}

render deployment.yaml tenure fleet.yaml <<'END'
A fleet that prints the events of an event hub. A rolling update starts the new pod first, and the old one hands its
partitions over as it drains, so no partition waits for a pod to start.
END

render statefulset.yaml workers fleet.yaml <<'END'
A fleet of your own workers under "tenure run". The image must contain both: see ../Dockerfile.

A restarted pod keeps its name, and --grace reserves its partitions for it, so a rolling restart moves none. They are
not processed while the pod is down. Drain pods before you lower "replicas" (docs/operations/maintenance.md).
END

render monitor.yaml tenure monitor.yaml <<'END'
Shows all groups of an etcd on a web page, to Prometheus and to KEDA. Each key of the Secret tenure-hubs holds the
connection string of an event hub or a namespace, with the Listen permission.

  kubectl port-forward service/tenure-monitor 9090    # and open http://localhost:9090

Without access.yaml, every pod in the cluster can read the page, with the names of partitions and operators' reasons.
END

render access.yaml tenure networkpolicies.yaml <<'END'
Lets only Prometheus and KEDA connect to the pods of deployment.yaml, monitor.yaml and statefulset.yaml. Without it, every
pod in the cluster can read the names of groups and partitions, such as tenants, and the reasons that operators give.

All other clients are cut off without an error. So first replace the namespaces "monitoring" and "keda" with yours, and
add your ingress controller. The policies for statefulset.yaml come from values/workers.yaml.
END
{
	echo ---
	objects workers networkpolicies.yaml
} >>"$out/access.yaml"

render scaledobject.yaml tenure scaledobject.yaml --set autoscaling.enabled=true <<'END'
KEDA scales the fleet of deployment.yaml by its lag, which it gets from the monitor. Replace "default" in the URL with
the monitor's namespace.

Remove "replicas" from deployment.yaml, and run this once so that the fleet keeps its pods:

  kubectl apply set-last-applied -f deploy/kubernetes/deployment.yaml
END
