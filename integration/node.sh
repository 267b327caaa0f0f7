# shellcheck shell=bash
# node_at_least VERSION FOLDER puts npm and Node VERSION or later in PATH. If the installed ones are missing or older,
# as on Debian, micromamba installs them from conda-forge into FOLDER.
node_at_least() {
	export PATH=$2/bin:$PATH
	local found
	found=$(command node --print 'parseInt(process.versions.node)' 2>/dev/null) || found=0
	if ((found >= $1)) && command -v npm >/dev/null; then return; fi
	if ! command -v micromamba >/dev/null; then
		echo "this needs Node $1 or later, and npm: install them, or micromamba, which gets them from conda-forge" >&2
		return 1
	fi
	micromamba create --yes --quiet --prefix "$2" --channel conda-forge "nodejs=$1"
}
