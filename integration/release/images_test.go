package release

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// baseImages returns the images on which the Dockerfiles' last stages build.
func baseImages(t *testing.T) (images []string) {
	t.Helper()

	for _, path := range []string{"deploy/Dockerfile", "examples/service/Dockerfile"} {
		stages := regexp.MustCompile(`(?m)^FROM (\S+)`).FindAllStringSubmatch(readSource(t, path), -1)
		require.NotEmpty(t, stages, path)

		images = append(images, stages[len(stages)-1][1])
	}

	return images
}

// manifestImages returns the images of other projects that the plain manifests run.
func manifestImages(t *testing.T) (images []string) {
	t.Helper()

	paths, err := filepath.Glob("../../deploy/kubernetes/*.yaml")
	require.NoError(t, err)

	for _, path := range paths {
		manifest := readSource(t, strings.TrimPrefix(filepath.ToSlash(path), "../../"))
		for _, line := range regexp.MustCompile(`(?m)^ +image: (\S+)`).FindAllStringSubmatch(manifest, -1) {
			if !strings.HasPrefix(line[1], "registry.example.com/") {
				images = append(images, line[1])
			}
		}
	}

	require.NotEmpty(t, images)

	return images
}

// Debian 12's images get no more updates, not even of their CA certificates.
func TestImages_HaveSupportedBase(t *testing.T) {
	t.Parallel()

	for _, image := range baseImages(t) {
		assert.Regexp(t, `^gcr\.io/distroless/static-debian13:nonroot(@|$)`, image)
	}
}

// A tag can move, so a release names digests. Only the registry knows them, so until a release is tagged, an image may
// instead be listed in the step that pins it.
func TestImages_ArePinnedInRelease(t *testing.T) {
	t.Parallel()

	isRelease := os.Getenv("GITHUB_REF_TYPE") == "tag"
	steps := readSource(t, "docs/releasing.md")

	for _, image := range append(baseImages(t), manifestImages(t)...) {
		if isListed := strings.Contains(steps, "`"+image+"`"); isListed && !isRelease {
			continue
		}

		assert.Regexp(t, `@sha256:[0-9a-f]{64}$`, image, "pin it, as docs/releasing.md#publish describes")
	}
}
