package identity

import "strings"

// archiveStamp is replaced by "git archive", see .gitattributes. It then has the nearest tag, if any, and the commit.
const archiveStamp = "$Format:%(describe:tags,match=v[0-9]*) %H$"

// orArchived returns the version that the Go tool has recorded. For a build from a source archive, it has recorded
// none, and the result is the tag in the archive's stamp, or else its commit.
func orArchived(recorded, stamp string) string {
	isRecorded := recorded != "" && recorded != "(devel)"
	if isRecorded || strings.HasPrefix(stamp, "$") {
		return recorded
	}

	// Git before 2.35 leaves the placeholder of the tag as it is.
	tag, commit, _ := strings.Cut(stamp, " ")
	if strings.HasPrefix(tag, "v") {
		return tag
	}

	return commit
}
