package monitor

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/internal/groups/admin"
)

// These situations have a plain handler for each tenant, and are about the warnings for its list.

const (
	abandonedAlert = "TenurePartitionsAbandoned"
	sourceAlert    = "TenureSourceFails"
)

// tenantTable lists n tenants, of which a new one replaces the oldest at each interval.
func tenantTable(prefix string, n int, interval time.Duration) balancer.Source {
	began := time.Now()

	return func(context.Context) (ids []string, _ error) {
		first := int(time.Since(began) / interval)
		for i := range n {
			ids = append(ids, fmt.Sprint(prefix, first+i))
		}

		return ids, nil
	}
}

// serveTenants starts members whose handlers only wait.
func (f *fleet) serveTenants(source balancer.Source, names ...string) {
	idle := func(ctx context.Context, _ *balancer.Partition) error {
		<-ctx.Done()
		return nil
	}

	f.start(names, func(client *clientv3.Client, options balancer.Options) (program, error) {
		return balancer.New(client, f.lag.group(), source, idle, &options)
	})
}

// rollOutTenants replaces the three members of the previous version, one after the other.
func (f *fleet) rollOutTenants(source balancer.Source, version int) {
	for i := range 3 {
		f.serveTenants(source, fmt.Sprintf("v%d-%d", version, i))
		pass(10 * time.Second)

		if version > 0 {
			f.stop(fmt.Sprintf("v%d-%d", version-1, i))
		}
	}
}

// firing returns an expression for the names of the alerts that are firing, among the two warnings and the pages.
func firing(window string) string {
	warnings := fmt.Sprintf(`ALERTS{alertname=~"%s|%s",alertstate="firing"}`, abandonedAlert, sourceAlert)
	return fmt.Sprintf("group by (alertname) (last_over_time(%s[%s]) or last_over_time(%s[%[2]s]))",
		warnings, window, critical)
}

// endsWith plays a situation, at whose end exactly these alerts are firing.
func endsWith(t *testing.T, name string, alerts []string, play func(f *fleet)) {
	t.Helper()
	situation(t, name, withoutLag, func(f *fleet, dir string) {
		play(f)

		var want []object
		for _, alert := range alerts {
			want = append(want, object{"labels": fmt.Sprintf("{alertname=%q}", alert), "value": 1})
		}

		f.writeRuleTest(dir, firing("30s"), want...)
	})
}

// neverWarns plays a situation in which none of those alerts may fire.
func neverWarns(t *testing.T, name string, play func(f *fleet)) {
	t.Helper()
	situation(t, name, withoutLag, func(f *fleet, dir string) {
		play(f)
		f.passWithoutProblems(10 * time.Minute)
		f.writeRuleTest(dir, firing("1d"))
	})
}

func TestSituations_HealthyTenants(t *testing.T) {
	for _, interval := range []time.Duration{time.Minute, 5 * time.Second, 500 * time.Millisecond} {
		neverWarns(t, fmt.Sprint("rollouts and crashes while a tenant is replaced every ", interval), func(f *fleet) {
			source := tenantTable("tenant-", 60, interval)

			for version := range 8 {
				f.rollOutTenants(source, version)
				pass(2 * time.Minute)

				f.kill(fmt.Sprintf("v%d-1", version))
				pass(20 * time.Second)
				f.serveTenants(source, fmt.Sprintf("v%d-1", version))
				pass(time.Minute)
			}
		})
	}

	neverWarns(t, "each zone restarts its only member", func(f *fleet) {
		zones := map[string]balancer.Source{"a": tenantTable("a", 20, time.Minute), "b": tenantTable("b", 20, time.Minute)}
		f.serveTenants(zones["a"], "a")
		f.serveTenants(zones["b"], "b")

		for _, zone := range []string{"a", "b", "a", "b"} {
			pass(warmUp)
			f.stop(zone)
			pass(2 * time.Minute)
			f.serveTenants(zones[zone], zone)
		}
	})

	neverWarns(t, "the source drops most tenants, and fails now and then", func(f *fleet) {
		var calls atomic.Int64
		f.serveTenants(func(context.Context) ([]string, error) {
			switch n := calls.Add(1); {
			case n < 10:
				return []string{"a", "b", "c", "d"}, nil
			case n%10 < 5:
				return nil, errDown
			}

			return []string{"a"}, nil
		}, "a")

		pass(20 * time.Minute)
	})
}

func TestSituations_VanishedTenants(t *testing.T) {
	const forever = 1000 * time.Hour

	releaseAThird := func(f *fleet) {
		f.rollOutTenants(tenantTable("tenant-", 300, forever), 0)
		pass(warmUp)

		f.rollOutTenants(tenantTable("tenant-", 100, forever), 1)
		pass(7 * time.Minute)
	}

	endsWith(t, "a release lists a third of the tenants", []string{abandonedAlert}, releaseAThird)

	endsWith(t, "such a release is rolled back", nil, func(f *fleet) {
		releaseAThird(f)
		f.rollOutTenants(tenantTable("tenant-", 300, forever), 2)
		pass(2 * time.Minute)
	})

	endsWith(t, "such a release is accepted", nil, func(f *fleet) {
		releaseAThird(f)
		lost := f.snapshot().Abandoned().Partitions
		require.NoError(f.t, admin.RemovePartitions(f.t.Context(), f.operator, f.lag.group(), lost))
		pass(2 * time.Minute)
	})

	endsWith(t, "one of four zones has been dead for an hour", []string{abandonedAlert}, func(f *fleet) {
		for _, zone := range []string{"a", "b", "c", "d"} {
			f.serveTenants(tenantTable(zone, 5, forever), zone)
		}

		pass(warmUp)
		f.kill("a")
		pass(time.Hour)
	})

	endsWith(t, "all zones die", []string{"TenurePartitionsStuck"}, func(f *fleet) {
		f.serveTenants(tenantTable("a", 5, forever), "a")
		f.serveTenants(tenantTable("b", 5, forever), "b")

		pass(warmUp)
		f.kill("a", "b")
		pass(pageWithin)
	})

	endsWith(t, "the source keeps failing", []string{sourceAlert}, func(f *fleet) {
		failsAt := time.Now().Add(warmUp)
		f.serveTenants(func(context.Context) ([]string, error) {
			if time.Now().After(failsAt) {
				return nil, errDown
			}

			return []string{"acme"}, nil
		}, "a", "b")

		pass(warmUp + 7*time.Minute)
	})
}
