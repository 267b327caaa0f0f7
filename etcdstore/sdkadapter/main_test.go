package sdkadapter_test

import (
	"testing"

	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
)

func TestMain(m *testing.M) {
	etcdtest.Main(m)
}
