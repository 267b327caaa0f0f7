package consume

import (
	"reflect"
	"testing"

	"github.com/tenure-go/tenure/integration/testkit/jsondocs"
)

func TestEncoding_FieldsAreDocumented(t *testing.T) {
	t.Parallel()

	page := jsondocs.Read(t, "../../../../docs/json.md")
	page.Require(t, map[reflect.Type]string{reflect.TypeFor[event](): "Event"})
}
