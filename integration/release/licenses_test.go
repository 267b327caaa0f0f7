package release

import (
	"debug/buildinfo"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// filesByModule returns the paths of the files in licenses. Modules can be nested, and a file counts only for the
// innermost one.
func filesByModule(t *testing.T, licenses fs.FS, modules []*debug.Module) map[string][]string {
	t.Helper()

	files := make(map[string][]string)

	require.NoError(t, fs.WalkDir(licenses, ".", func(file string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}

		var owner string

		for _, module := range modules {
			if strings.HasPrefix(file, module.Path+"/") && len(module.Path) > len(owner) {
				owner = module.Path
			}
		}

		files[owner] = append(files[owner], file)

		return nil
	}))

	return files
}

// notices returns the names of a module's NOTICE and LICENSE files.
func (u *user) notices(module *debug.Module) (names []string) {
	u.t.Helper()

	dir := strings.TrimSpace(u.run("go", "list", "-m", "-f", "{{.Dir}}", module.Path+"@"+module.Version))
	entries, err := os.ReadDir(dir)
	require.NoError(u.t, err, module.Path)

	for _, entry := range entries {
		isNotice := strings.HasPrefix(entry.Name(), "NOTICE") || strings.HasPrefix(entry.Name(), "LICENSE")
		if isNotice && !entry.IsDir() {
			names = append(names, entry.Name())
		}
	}

	return names
}

// Each archive has the license and the notices of each module in its binary.
func TestArchives_CarryLicenses(t *testing.T) {
	archives, err := filepath.Glob(filepath.Join(newUser(t).dist, "tenure_*.tar.gz"))
	require.NoError(t, err)
	require.NotEmpty(t, archives)

	isLicense := regexp.MustCompile(`(?i)/((un)?licen[cs]e|copying)[^/]*$`).MatchString

	for _, archive := range archives {
		t.Run(filepath.Base(archive), func(t *testing.T) {
			u := newUser(t)
			u.run("tar", "-xzf", u.download(filepath.Base(archive)))
			inside := one(t, filepath.Join(u.dir, "tenure_*"))

			for _, file := range []string{"go/LICENSE", "preact.LICENSE", "htm.LICENSE"} {
				assert.FileExists(t, filepath.Join(inside, "licenses", file))
			}

			info, err := buildinfo.ReadFile(filepath.Join(inside, "tenure"))
			require.NoError(t, err)
			require.NotEmpty(t, info.Deps)

			files := filesByModule(t, os.DirFS(filepath.Join(inside, "licenses")), info.Deps)

			for _, module := range info.Deps {
				own := files[module.Path]
				assert.True(t, slices.ContainsFunc(own, isLicense), "%s has no license", module.Path)

				for _, notice := range u.notices(module) {
					isNotice := func(file string) bool { return path.Base(file) == notice }
					assert.True(t, slices.ContainsFunc(own, isNotice), "%s lacks its %s", module.Path, notice)
				}
			}
		})
	}
}

// The image gets the licenses from whichever stage provides the binary.
func TestImage_CarriesLicenses(t *testing.T) {
	t.Parallel()

	dockerfile := readSource(t, "deploy/Dockerfile")
	assert.Contains(t, dockerfile, " integration/release/licenses.sh /licenses\n")
	assert.Contains(t, dockerfile, "\nCOPY bin/release/licenses /licenses\n")
	assert.Contains(t, dockerfile, "\nCOPY --from=binary /licenses /usr/share/licenses/tenure\n")
	assert.Contains(t, readSource(t, ".goreleaser.yaml"), "extra_files: [bin/release/licenses]")
}
