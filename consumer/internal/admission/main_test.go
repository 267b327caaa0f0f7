package admission_test

import (
	"testing"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

func TestMain(m *testing.M) { etcdtest.Main(m) }
