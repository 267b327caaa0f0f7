//go:build integration

package exactlyonce_test

import (
	"database/sql"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/pgtest"
)

const (
	partitions  = 4
	waitTimeout = 2 * time.Minute

	// The hub gets 400 events per second.
	ticksPerSecond = 10
	eventsPerTick  = 40
)

// Each event is applied once and in the order of its key, and each row of a job is inserted once, whatever happens to
// the consumers, to Postgres, or to the connections between them (G7).
func TestExactlyOnce_HoldsUnderChaos(t *testing.T) {
	// Four processes consume a hub and share a job. They reach Postgres through a proxy that loses or delays some
	// COMMITs, and loses the responses to others.
	soakDuration := testkit.SoakDuration(t, 0)
	c := startChaos(t, soakDuration)

	// Events keep arriving during one round of faults. "make soak" repeats it, and also restores the database.
	for began := time.Now(); ; {
		c.injectRoundOfFaults()
		if c.isSoak {
			c.restoreInEachWay()
		}

		if time.Since(began) >= soakDuration {
			break
		}
	}

	// The faults end, and the fleet catches up. Once it has stopped, no paused call or late COMMIT can add an effect.
	c.allowRows(c.rowsPerPart)
	db := pgtest.Open(t, c.database.primary.URL("postgres"))
	c.awaitBacklog(db)
	c.fleet.stop()

	requireEventsAppliedOnce(t, db, c.sent)
	requireRowsInsertedOnce(t, db, c.rowsPerPart)

	// With a primary key, a repeated event would be rejected and skipped, and leave no trace in the tables.
	c.requireNothingSkipped()

	c.logFaults(db)
}

// chaos is a fleet with everything that it uses, and the source of its events and faults.
type chaos struct {
	t      *testing.T
	isSoak bool
	random *rand.Rand

	database *database
	hub      *hubsim.Server
	etcd     *etcdtest.Cluster
	fleet    *fleet

	sent        int // events
	rowsPerPart int
	quotaFile   string // see quotaEnv
}

func startChaos(t *testing.T, soakDuration time.Duration) *chaos {
	t.Helper()
	seed := uint64(time.Now().UnixNano())
	t.Logf("seed %d", seed)

	c := &chaos{t: t, isSoak: soakDuration > 0, random: rand.New(rand.NewPCG(seed, 0))}
	c.database = startDatabase(t)
	c.hub = hubsim.Start(t, hubsim.Options{Partitions: partitions})
	c.etcd = etcdtest.Start(t)

	// In a soak, the job must outlast the faults, so its quota grows by only one row per tick.
	c.quotaFile = filepath.Join(t.TempDir(), "quota")
	require.NoError(t, os.WriteFile(c.quotaFile, nil, 0o600))
	if c.isSoak {
		c.rowsPerPart = int((soakDuration+5*time.Minute)/time.Second) * ticksPerSecond
	} else {
		c.rowsPerPart = 900
		c.allowRows(c.rowsPerPart)
	}

	c.fleet = startFleet(t, c.database.url, []string{
		quotaEnv + "=" + c.quotaFile,
		hubEnv + "=" + c.hub.HubConnectionString(),
		etcdEnv + "=" + strings.Join(c.etcd.Endpoints(), ","),
		rowsEnv + "=" + strconv.Itoa(c.rowsPerPart),
	})

	return c
}

// injectRoundOfFaults injects each fault of the database once, and a fault into each consumer. Both orders are random.
func (c *chaos) injectRoundOfFaults() {
	c.t.Helper()
	faults := []func() error{c.database.restart, c.database.failOver, c.database.switchOver, c.database.migrate}
	c.random.Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
	victims := c.random.Perm(fleetSize)

	// One consumer is paused until its lease has expired.
	awaitResumed := c.fleet.pause(victims[0])
	c.inject(faults[0])

	// The next one crashes.
	c.fleet.killAndRestart(victims[1])
	c.inject(faults[1])

	// The third one shuts down gracefully.
	c.fleet.shutDownAndRestart(victims[2])
	c.inject(faults[2])

	// The last one crashes, but only after the paused one has resumed.
	c.sendDuring(awaitResumed)
	c.fleet.killAndRestart(victims[3])
	c.inject(faults[3])

	// Half-open connections come last, so that only a takeover can end their transactions, and not a restart of Postgres.
	c.sendDuring(c.database.proxy.leaveHalfOpen)
}

// inject injects a fault, and then gives the fleet one to three seconds to recover.
func (c *chaos) inject(fault func() error) {
	c.t.Helper()
	c.sendDuring(fault)

	recovery := time.Second + time.Duration(c.random.Int64N(int64(2*time.Second)))
	c.sendDuring(func() error {
		<-time.After(recovery)
		return nil
	})
}

// restoreInEachWay makes the database lose commits by each kind of restore, in random order.
func (c *chaos) restoreInEachWay() {
	c.t.Helper()
	restores := c.database.restores()

	for _, i := range c.random.Perm(len(restores)) {
		c.sendDuring(func() error { return c.database.loseCommits(c.t, restores[i]) })

		// Half of the time, a consumer crashes too. It may be in the middle of a rewind.
		if victim := c.random.IntN(2 * fleetSize); victim < fleetSize {
			c.fleet.killAndRestart(victim)
		}
	}
}

// sendDuring sends events until action has returned, and requires it to succeed.
func (c *chaos) sendDuring(action func() error) {
	c.t.Helper()
	done := make(chan error, 1)
	go func() { done <- action() }()

	for tick := time.NewTicker(time.Second / ticksPerSecond); ; <-tick.C {
		select {
		case err := <-done:
			require.NoError(c.t, err)
			return
		default:
		}

		for partition := range partitions {
			c.hub.Append(strconv.Itoa(partition), eventsPerTick/partitions)
		}
		c.sent += eventsPerTick

		if c.isSoak {
			c.allowRows(min(c.rowsPerPart-1, c.sent/eventsPerTick))
		}
	}
}

// allowRows sets the job's quota, see [insertRows].
func (c *chaos) allowRows(quota int) {
	c.t.Helper()
	require.NoError(c.t, os.Truncate(c.quotaFile, int64(quota)))
}

// awaitBacklog waits until all events and rows are in the database, or none has been added for waitTimeout. The
// caller's assertions then report what is missing.
func (c *chaos) awaitBacklog(db *sql.DB) {
	c.t.Helper()
	const progress = `select (select coalesce(sum(events), 0) from effects) + (select count(*) from rows)`
	want := c.sent + parts*c.rowsPerPart

	reached := 0
	lastProgress := time.Now()
	for reached < want && time.Since(lastProgress) < waitTimeout {
		if n := count(c.t, db, progress); n > reached {
			reached = n
			lastProgress = time.Now()
		}

		<-time.After(100 * time.Millisecond)
	}
}

// requireNothingSkipped requires that etcd records neither a skipped event nor an error that has counted against a
// part of the job.
func (c *chaos) requireNothingSkipped() {
	c.t.Helper()
	records, err := c.etcd.Client(c.t).Get(c.t.Context(), "/", clientv3.WithPrefix())
	require.NoError(c.t, err)
	require.NotEmpty(c.t, records.Kvs)

	for _, record := range records.Kvs {
		require.NotContains(c.t, string(record.Key), "/skipped/", "%s", record.Value)
	}
}

// logFaults logs how much work was done, and how often the proxy has interfered.
func (c *chaos) logFaults(db *sql.DB) {
	c.t.Helper()
	proxy := c.database.proxy

	c.t.Logf("%d events, %d rows, %d COMMITs: %d responses were lost, %d were lost, %d came late; %d rows in the record",
		c.sent, parts*c.rowsPerPart, proxy.commits.Load(), proxy.lostResponses.Load(), proxy.lostCommits.Load(),
		proxy.lateCommits.Load(), count(c.t, db, `select count(*) from tenure_events`))

	for m := range moments {
		c.t.Logf("%d connections were left half-open %v", proxy.halfOpen[m].Load(), m)
	}
}

// requireEventsAppliedOnce requires that each event has had each effect of [apply] once, in the order of its key.
func requireEventsAppliedOnce(t *testing.T, db *sql.DB, sent int) {
	t.Helper()
	require.Equal(t, sent, count(t, db, `select sum(events) from effects`), "effects")
	require.Zero(t, count(t, db, `select sum(disorder) from effects`), "events of a key out of order")
	require.Zero(t, count(t, db, `select count(*) from effects where events <> last / $1 + 1`, keys), "wrong keys")

	require.Equal(t, sent, count(t, db, `select count(*) from copies`), "copied rows")
	require.Equal(t, sent, count(t, db, `select count(distinct (partition, n)) from copies`), "different copied rows")
	require.Equal(t, sent, count(t, db, `select count(*) from keyed`), "rows with a primary key")

	shared := count(t, db, `select count(*) from keyed where n % $1 = 0`, sharedEvery)
	require.Equal(t, shared, count(t, db, `select events from total`), "updates of the shared row")
}

// requireRowsInsertedOnce requires that each part of the job has inserted each of its rows once.
func requireRowsInsertedOnce(t *testing.T, db *sql.DB, rows int) {
	t.Helper()
	require.Equal(t, parts*rows, count(t, db, `select count(*) from rows`), "rows of the job")
	require.Equal(t, parts*rows, count(t, db, `select count(distinct (part, row)) from rows`), "different rows of the job")
	require.Equal(t, parts, count(t, db, `select count(*) from sizes where rows = $1`, rows), "parts of the right size")
}

func count(t *testing.T, db *sql.DB, query string, args ...any) (n int) {
	t.Helper()
	require.NoError(t, db.QueryRowContext(t.Context(), query, args...).Scan(&n))
	return n
}
