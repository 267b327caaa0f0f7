package doctor

import (
	"fmt"
	"time"

	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/internal/etcd/connect"
)

// certificate reports when this command's client certificate expires. The fleets may have other ones.
func (e *examination) certificate(now time.Time) {
	if e.Certificate == nil {
		return
	}

	const about = "certificate"
	own := fmt.Sprintf("this command's client certificate (%q)", e.Certificate.Subject.CommonName)
	date := e.Certificate.NotAfter.UTC().Format(time.RFC3339)

	switch connect.ExpiryOf(e.Certificate, now) {
	case connect.Fresh:
		e.report(inspect.OK, about, own+" is valid until "+date, "")
	case connect.Expiring:
		e.report(inspect.Warning, about, own+" expires soon, at "+date, connect.RenewalAdvice)
	case connect.Expired:
		e.report(inspect.Problem, about, own+" expired at "+date, connect.RenewalAdvice)
	}
}
