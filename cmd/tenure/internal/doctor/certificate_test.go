package doctor

import (
	"crypto/x509"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
)

func TestCertificate_ReportsDateAtEachStage(t *testing.T) {
	t.Parallel()
	issued := time.Date(2026, time.January, 1, 0, 0, 0, 0, time.UTC)
	certificate := &x509.Certificate{NotBefore: issued, NotAfter: issued.AddDate(0, 0, 100)}

	for day, want := range map[int]inspect.Severity{89: inspect.OK, 91: inspect.Warning, 101: inspect.Problem} {
		e := &examination{Config: Config{Certificate: certificate}}
		e.certificate(issued.AddDate(0, 0, day))

		require.Len(t, e.findings, 1)
		require.Equal(t, want, e.findings[0].Severity, "day %d", day)
		require.Contains(t, e.findings[0].What, "2026-04-11T00:00:00Z")
	}
}
