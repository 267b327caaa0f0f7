package simulation

import (
	"math/rand/v2"
	"slices"
)

// maxMachines is the number of machines that steps can name.
const maxMachines = 6

// generator chooses a scenario. Any change to it changes what the seeds mean, so failures are kept as JSON.
type generator struct {
	random *rand.Rand
	s      scenario

	// The few things that this scenario's steps consist of. The first action begins the scenario.
	actions, failures, moments []string

	isCalm     bool // Each fault excuses something, so the strictest rules apply only if there are few.
	hasLasting bool // Some faults never heal.
	hasZones   bool // Machines often break together.
	variety    int  // the number of further kinds of failures, at most
	pace       duration
	lengths    []duration
}

func generate(seed uint64) scenario {
	g := &generator{random: rand.New(rand.NewPCG(seed, 7)), s: scenario{Seed: seed}}
	g.s.Machines = 1 + g.random.IntN(4)
	g.isCalm = g.oneIn(3)
	g.hasLasting = g.oneIn(2)
	g.variety = 2
	g.pace = pick(g, second, 6*second, 20*second)
	g.lengths = []duration{second / 2, 4 * second, 12 * second, 25 * second, 50 * second, 150 * second}
	g.moments = []string{"failure", "success", "ownership/", "checkpoint/"}
	g.failures = []string{"", "", "transient", "after", "permanent", "panic", "hang", "deaf"}

	g.chooseOptions()

	switch n := g.random.IntN(30); {
	case n < 1 && g.oneIn(2):
		g.aroundEnd()
	case n < 5:
		g.aroundConsumer()
	case n < 8:
		g.aroundKeys()
	case n < 11:
		g.aroundPositions()
	case n < 12 && g.oneIn(2):
		g.aroundThrottle()
	case n < 13:
		g.aroundLoop()
	case n < 14:
		g.aroundRestore()
	case n < 18:
		g.aroundJob()
	case n < 21:
		g.aroundPlain()
	case n < 25:
		g.aroundProcessors()
	case n < 27:
		g.aroundRestarts()
	default:
		g.aroundPlacement()
	}

	g.chooseSteps()

	g.s.Options.PageSize = maybe(g, 2, 1, 1, 2)
	g.s.Options.InboxSize = maybe(g, 4, 1)

	g.addLoss()

	return g.s
}

func (g *generator) oneIn(n int) bool { return g.random.IntN(n) == 0 }

func pick[T any](g *generator, all ...T) T { return all[g.random.IntN(len(all))] }

// maybe returns one of the values with a probability of 1/n, and otherwise zero.
func maybe[T any](g *generator, n int, all ...T) (zero T) {
	if !g.oneIn(n) {
		return zero
	}

	return pick(g, all...)
}

// some returns up to n of the values.
func some[T any](g *generator, n int, all ...T) []T {
	g.random.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all[:g.random.IntN(min(n, len(all))+1)]
}

// byMachine returns one of the values for each machine with a probability of 1/n, and otherwise nil.
func byMachine[T any](g *generator, n int, all ...T) (chosen []T) {
	if !g.oneIn(n) {
		return nil
	}

	for range maxMachines {
		chosen = append(chosen, pick(g, all...))
	}

	return chosen
}

func (g *generator) chooseOptions() {
	g.s.Options = fleetOptions{
		LeaseTTL:           maybe(g, 4, 5*second),
		Grace:              maybe(g, 4, 2*second, 5*second, 40*second),
		DrainTimeout:       maybe(g, 3, 2*second, 6*second),
		CheckpointInterval: maybe(g, 3, second, 20*second),
		StallLimit:         maybe(g, 3, 8*second, 30*second),
		RebalanceDelay:     maybe(g, 6, 3*second, 30*second),
		SourceInterval:     maybe(g, 3, 5*second, 5*second, 60*second),
		ByCount:            g.oneIn(4),
		Check:              g.oneIn(2),
		StableNames:        g.oneIn(2),
		MixedGrace:         g.oneIn(3),
		Latency:            maybe(g, 3, 10*milli, 60*milli),
		Weights:            byMachine(g, 5, 1, 2, 3),
		Capacities:         byMachine(g, 6, 0, 1, 2, 3),
		ClockRates:         byMachine(g, 2, 1, 1.09, 0.92),
	}
}

// The actions that apply to every kind of group.
func (g *generator) someFailures() []string {
	return append([]string{pick(g, "poison", "poison", "poison", "break", "break", "outage", "outage")},
		some(g, 2, "poison", "break", "outage")...)
}

func (g *generator) someChanges() []string { return some(g, 2, "join", "stop", "crash", "deploy") }

func (g *generator) someEtcdFaults(n int) []string {
	return some(g, n, "cut", "cut", "cut", "cut all", "leader", "compact", "no space", "revoke", "delete record",
		"lose leases", "suspend", "suspend", "clock jump", "block log", "hang", "slow etcd")
}

func (g *generator) someControls() []string { return some(g, 2, "pause", "pin", "drain", "cordon") }

func (g *generator) aroundConsumer() {
	spec := g.consumer()
	g.s.Groups = []groupSpec{spec}
	g.addOtherGroup()

	g.moments = append(g.moments, "skip")
	g.failures = append(g.failures, "unreachable", "undecodable")

	data := []string{
		"add", "unlist", "burst", "large", "slow key", "compact stream", "outage of broker", "throttle", "repeat",
	}
	if spec.Program.Bounds {
		data = append(data, "recreate", "expire", "truncate", "truncate", "drop reader")
	}

	g.actions = slices.Concat(g.someFailures(), g.someChanges(), some(g, 3, data...),
		maybe(g, 2, g.someEtcdFaults(3)), maybe(g, 4, g.someControls()), maybe(g, 2, some(g, 2, "reset", "retry", "skip")))

	if spec.Program.Bounds && !spec.Program.hasLedger() {
		g.actions = append(g.actions, "to end")
	}

	if spec.Input.Unnamed {
		g.actions = append(g.actions, "upgrade", "upgrade")
	}

	if spec.Program.hasLedger() {
		g.failures = append(g.failures, "no ledger")
		g.actions = append(g.actions, some(g, 2, "restore", "restore", "restore both", "empty database")...)
	}
}

// aroundKeys is about events that fail in different ways, and meet in one partition.
func (g *generator) aroundKeys() {
	g.aroundConsumer()

	spec := &g.s.Groups[0]
	spec.Partitions = pick(g, 1, 1, 2)
	spec.Program.Concurrency = pick(g, 0, 2, 4, 4, 8)
	spec.Program.CheckpointCount = maybe(g, 2, 1, 5, 10)
	spec.Input.Silent = 0

	g.isCalm = false
	g.hasLasting = true
	g.variety = 3
	g.failures = []string{"", "transient", "after", "permanent", "hang", "undecodable"}
	g.actions = slices.Concat([]string{"poison", "poison", "poison"}, some(g, 3, g.actions...),
		some(g, 2, "deploy", "stop", "outage", "outage of broker", "burst"), some(g, 3, "slow key", "large", "skip"))

	// Failures hide what slow keys do to the others, so some scenarios have none.
	if g.oneIn(4) {
		g.actions = slices.Concat([]string{"slow key"}, some(g, 3, "large", "large", "burst", "stop"))
	}
}

// aroundPositions is about a stream and a ledger that change under a consumer, while that is busy or failing.
func (g *generator) aroundPositions() {
	g.aroundConsumer()

	spec := &g.s.Groups[0]
	spec.Partitions = pick(g, 1, 1, 2)
	spec.Program.Handler = pick(g, "ledger", "ledger", spec.Program.Handler)
	spec.Program.Bounds = !g.oneIn(4) || spec.Program.Hub
	spec.Input.Every = pick(g, second, 3*second)
	spec.Input.Silent = 0

	data := []string{
		"truncate", "truncate", "recreate", "expire", "reset", "reset", "skip", "outage of broker", "drop reader",
	}
	if spec.Program.hasLedger() {
		data = append(data, "restore", "restore", "restore", "restore both", "empty database")
	}

	g.actions = slices.Concat([]string{"poison", pick(g, data...)}, some(g, 2, data...), some(g, 1, g.actions...),
		some(g, 2, "crash", "stop", "deploy"))

	// Such a stream can only gain its bounds.
	if !spec.Program.Bounds {
		g.actions = append(g.actions, "deploy", "crash")
		return
	}

	if !spec.Program.hasLedger() {
		g.actions = append(g.actions, "to end", pick(g, "truncate", "outage of broker", "throttle"))
	}

	// A rewind has something to preserve only after several steps in one partition, and a change of the stream hides what
	// it gets wrong. So some scenarios have nothing else.
	if spec.Program.hasLedger() && g.oneIn(3) {
		spec.Partitions = 1
		g.isCalm = false
		g.actions = pick(g, []string{"poison", "reset", "restore"}, []string{"poison", "reset", "restore"},
			[]string{"empty database", "poison"})
	}
}

// aroundEnd is about calls of RunToEnd that find a truncation before the partition's owner does.
func (g *generator) aroundEnd() {
	spec := g.consumer()
	for !spec.Program.Bounds || spec.Program.Hub || spec.Program.hasLedger() {
		spec = g.consumer()
	}

	spec.Input.Backlog = 60
	g.s.Groups = []groupSpec{spec}

	// A truncation matters only once there is a checkpoint beyond it.
	g.isCalm = false
	g.pace = 20 * second
	g.actions = slices.Concat([]string{"truncate", "truncate", "to end"}, some(g, 1, "poison", "crash", "recreate"))
}

// aroundLoop is about programs that acknowledge their events themselves, some of them only once a minute.
func (g *generator) aroundLoop() {
	g.aroundConsumer()

	spec := &g.s.Groups[0]
	spec.Partitions = pick(g, 1, 2)
	spec.Program.Handler = pick(g, "window", "flush")
	spec.Program.Tables = maybe(g, 2, 2, 3)
	g.failures = append(g.failures, "undecodable", "undecodable", "permanent")
	g.actions = slices.Concat(g.someFailures(), some(g, 2, g.actions...), some(g, 3, "poison", "stop", "deploy", "skip"))

	if spec.Program.Handler != "flush" || g.oneIn(3) {
		return
	}

	// The stall limit is also the ackWait, which must be well above the time between flushes.
	spec.Program.BatchWait = 65 * second
	spec.Program.BatchSize = pick(g, 8, 100)
	g.s.Options.StallLimit = 0

	// A bisection is certain to begin only if a run's first batch fails. So a poison event arrives while that is
	// collected, and its fault lasts until the flush.
	if !g.oneIn(3) {
		spec.Program.BatchSize = 100
		spec.Program.NacksAll = true
		spec.Input.Backlog = pick(g, 5, 60)

		g.hasLasting = true
		g.lengths = []duration{4 * second, 25 * second, 80 * second, 80 * second, 150 * second}
		g.actions = slices.Concat([]string{"poison"}, g.actions)
	}
}

// aroundThrottle is about a loop whose destination requests delays for a while, so that a backlog awaits its recovery.
func (g *generator) aroundThrottle() {
	spec := g.consumer()
	spec.Partitions = pick(g, 1, 2)
	spec.Input.Every = second

	spec.Program.Handler = "flush"
	spec.Program.NacksAll = true
	spec.Program.BatchSize = 8
	spec.Program.CheckpointCount = 0
	g.s.Groups = []groupSpec{spec}

	g.failures = []string{"after"}
	g.actions = slices.Concat([]string{"outage"}, some(g, 2, "poison", "stop", "deploy", "skip"))
}

// aroundRestarts is about members with a grace that come and go, while their calls are slow or an operator intervenes.
func (g *generator) aroundRestarts() {
	spec := g.consumer()
	spec.Input.Every = 3 * second
	g.s.Groups = []groupSpec{spec}

	g.s.Options.Grace = pick(g, 5*second, 20*second, 40*second)
	g.failures = []string{"", "hang", "hang", "deaf"}
	g.lengths = []duration{4 * second, 25 * second, 50 * second, 50 * second, 150 * second}
	g.actions = slices.Concat(g.someFailures(), []string{"stop", "crash"}, some(g, 3, "hang", "pause", "deploy", "cut"))
}

// aroundRestore is about a fleet that has changed since the backup of its etcd.
func (g *generator) aroundRestore() {
	g.s.Groups = []groupSpec{g.consumer()}
	g.actions = slices.Concat([]string{"restore etcd"}, g.someFailures(), g.someChanges(),
		some(g, 2, "deploy", "cut", "suspend", "add", "unlist"))
}

// aroundProcessors is about the four calls: alone, with rivals, or with members.
func (g *generator) aroundProcessors() {
	g.s.Machines = pick(g, 1, 2, 3, 3)
	g.s.Groups = []groupSpec{{
		Kind:       kindProcessors,
		Partitions: 1 + g.random.IntN(5),
		Mixed:      g.s.Machines > 1 && g.oneIn(2),
		Program: program{
			Bounds:      g.oneIn(2),
			OnlyOffsets: g.oneIn(3),
			Concurrency: maybe(g, 2, 2, 3),
			Deadline:    maybe(g, 2, second, 5*second),
		},
		Input: input{Every: pick(g, second, 3*second, 7*second)},
	}}

	g.isCalm = false
	g.moments = []string{"ownership/", "ownership/", "checkpoint/"}
	g.lengths = []duration{second / 2, 4 * second, 12 * second, 25 * second, 80 * second}
	g.actions = slices.Concat([]string{"cut", "cut"}, g.someChanges(),
		some(g, 3, "cut all", "leader", "compact", "no space", "hang", "add", "clock jump", "restore etcd", "slow etcd"),
		some(g, 1, "rewind"))
}

func (g *generator) consumer() groupSpec {
	spec := groupSpec{
		Partitions: 1 + g.random.IntN(5),
		Unlisted:   g.oneIn(12),
		Program: program{
			Handler:             pick(g, "", "batch", "ledger", pick(g, "window", "flush")),
			Snapshots:           g.oneIn(2),
			Checkpoints:         g.oneIn(4),
			Nacks:               g.oneIn(2),
			JoinsErrors:         g.oneIn(3),
			DefaultLag:          g.oneIn(4),
			Latest:              g.oneIn(5),
			Bounds:              !g.oneIn(3),
			Blocks:              g.oneIn(2),
			Dense:               g.oneIn(6),
			Concurrency:         pick(g, 0, 0, 2, 4, 8),
			BatchSize:           pick(g, 1, 3, 8),
			BatchWait:           maybe(g, 2, 200*milli, 4*second),
			SkipAfter:           maybe(g, 2, 1, 3, 7),
			MaxConsecutiveSkips: maybe(g, 3, 2, 1000),
			CheckpointCount:     maybe(g, 4, 1, 10),
			ReadAhead:           maybe(g, 3, 8),
			BufferBytes:         maybe(g, 3, 1000, 30_000, 500_000, 4_000_000, 4_000_000),
			RetryDelay:          maybe(g, 3, 100*milli, 5*second),
		},
		Input: input{
			Backlog:        pick(g, 0, 5, 60),
			Every:          pick(g, 0, second, second, 3*second, 3*second, 20*second),
			Silent:         maybe(g, 4, 1, 2),
			Keys:           pick(g, 0, 2, 5, 30),
			PageSize:       maybe(g, 2, 1, 4),
			Gaps:           g.oneIn(4),
			Unnamed:        g.oneIn(10),
			EndsWithFaults: g.oneIn(4),
		},
		Dependency: dependency{
			PerRequest: pick(g, 0, 30*milli, 400*milli),
			PerEvent:   maybe(g, 4, 100*milli),
			Takeover:   maybe(g, 2, 5*second),
			Connection: maybe(g, 3, 300*milli),
			MaxEvents:  maybe(g, 8, 2, 5),
			RateLimit:  maybe(g, 8, 10),
		},
	}

	if spec.Program.Bounds && !spec.Input.Gaps && !spec.Input.Unnamed && g.oneIn(3) {
		spec.Program.Hub = true
		spec.Program.Dense = true
	}

	spec.Program.NacksAll = spec.Program.Nacks

	if spec.Dependency.MaxEvents > 0 {
		spec.Dependency.TooLarge = pick(g, failError, failPermanent, failTransient)
	}

	return spec
}

func (g *generator) aroundJob() {
	g.s.Groups = []groupSpec{g.job()}
	g.addOtherGroup()

	g.s.Options.Capacities = byMachine(g, 1, 1, 2, 3)
	g.moments = append(g.moments, "control/finished/", "control/finished/", "control/attempts/")
	g.failures = append(g.failures, "kill")
	g.actions = slices.Concat(g.someFailures(), g.someChanges(), some(g, 1, "add", "restore"),
		maybe(g, 2, g.someEtcdFaults(3)), maybe(g, 4, g.someControls()), maybe(g, 3, some(g, 2, "reset", "retry")))

	if g.s.Groups[0].Program.hasLedger() {
		g.actions = append(g.actions, "restore", "restore")
	}

	// These parts are done within seconds.
	if g.s.Groups[0].Program.Handler == "" {
		g.pace /= 4
	}
}

func (g *generator) job() groupSpec {
	return groupSpec{
		Kind:       kindJob,
		Partitions: 1 + g.random.IntN(12),
		Program: program{
			Handler:     pick(g, "", "steps", "interruptible", "ledger"),
			MaxAttempts: pick(g, 0, 1, 2, 3, 4, 6),
			RetryFailed: pick(g, false, true),
			RetryDelay:  maybe(g, 3, 100*milli, 5*second),
		},
		Input:      input{Backlog: pick(g, 2, 10, 30)},
		Dependency: dependency{PerRequest: pick(g, second/2, 2*second, 5*second), Connection: maybe(g, 3, second)},
	}
}

// addOtherGroup sometimes adds a small consumer, which shares the first group's processes and faults.
func (g *generator) addOtherGroup() {
	if g.oneIn(6) {
		other := g.consumer()
		other.Partitions = min(other.Partitions, 2)
		g.s.Groups = append(g.s.Groups, other)
	}
}

// aroundPlain is about etcd and the network: many short faults, often on top of each other.
func (g *generator) aroundPlain() {
	g.s.Groups = []groupSpec{{
		Kind:       kindPlain,
		Partitions: 4,
		Input:      input{Every: 400 * milli},
		Dependency: dependency{PerRequest: pick(g, 0, 5*milli, 19*milli)},
	}}
	if g.oneIn(2) {
		g.s.Groups = append(g.s.Groups, groupSpec{Kind: kindCallers, Partitions: 5})
	}

	g.s.Machines = 3
	g.s.Options.LeaseTTL = 5 * second
	g.s.Options.DrainTimeout = 2 * second
	g.s.Options.ClockRates = byMachine(g, 1, 1, 1, 1.09, 0.92)

	g.isCalm = false
	g.hasLasting = false
	g.pace = pick(g, second, 3*second)
	g.lengths = []duration{second / 2, 2 * second, 4 * second, 7 * second, 14 * second}
	g.actions = slices.Concat([]string{"cut", "cut", pick(g, "leader", "join")}, g.someEtcdFaults(6), g.someChanges(),
		maybe(g, 4, g.someFailures()), maybe(g, 4, g.someControls()))
}

// aroundPlacement is about who gets which partition: more machines and streams, and hardly any events.
func (g *generator) aroundPlacement() {
	g.s.Machines = 2 + g.random.IntN(maxMachines-1)
	for i := range pick(g, 1, 1, 2, 3, 6) {
		spec := groupSpec{Partitions: 1 + g.random.IntN(12), Program: program{Blocks: true}}
		if i == 0 {
			spec.Input.Every = 10 * second
		} else if g.oneIn(5) {
			spec.Without = []int{g.random.IntN(maxMachines)}
		}

		g.s.Groups = append(g.s.Groups, spec)
	}

	g.s.Options.Check = !g.oneIn(4)
	g.hasZones = true
	g.actions = slices.Concat([]string{pick(g, "break", "break", "outage", "join")}, some(g, 1, "break", "outage"),
		g.someChanges(), maybe(g, 3, g.someEtcdFaults(2)), maybe(g, 3, g.someControls()),
		some(g, 2, "unlist", "unlist", "add", "hang"))
}

func (g *generator) chooseSteps() {
	g.failures = append(slices.Clone(some(g, g.variety, g.failures...)), pick(g, g.failures...))
	g.moments = some(g, 2, g.moments...)

	count := 2 + g.random.IntN(16)
	if g.isCalm {
		count = 1 + g.random.IntN(4)
		g.actions = []string{g.actions[0], pick(g, g.actions...), pick(g, g.actions...)}
		g.lengths = g.lengths[3:]
		g.pace = pick(g, 6*second, 20*second, 50*second)
	}

	for range count {
		g.s.Steps = append(g.s.Steps, g.vary(g.step()))
	}

	// Deadlines are checked only in quiet periods. Besides that at the end, there is one while faults may still be active.
	g.s.Steps[count-1-g.random.IntN((count+1)/2)].After += g.lengths[len(g.lengths)-2]
}

func (g *generator) step() step {
	s := step{
		After:   duration(g.random.ExpFloat64()*float64(g.pace/milli)) * milli,
		Do:      pick(g, g.actions...),
		For:     pick(g, g.lengths...),
		Group:   maybe(g, 4, len(g.s.Groups)-1),
		Machine: g.random.IntN(min(g.s.Machines+1, maxMachines)),
		N:       g.random.IntN(7),
	}
	s.Partition = g.random.IntN(g.s.Groups[s.Group].Partitions)

	if len(g.s.Steps) == 0 {
		s.Do = g.actions[0]
		return s
	}

	// RunToEnd asks the broker at its start, and finds a truncation only if it comes before the owner's pause.
	followsBroker := slices.Contains([]string{"truncate", "outage of broker"}, g.s.Steps[len(g.s.Steps)-1].Do)
	if followsBroker && slices.Contains(g.actions, "to end") && g.oneIn(2) {
		return step{After: 100 * milli, Do: "to end"}
	}

	// Two faults meet only if they hit the same thing.
	if last := g.s.Steps[len(g.s.Steps)-1]; g.oneIn(2) {
		s.Group, s.Partition = last.Group, last.Partition
	} else if g.oneIn(2) {
		s.Machine = last.Machine
	}

	if len(g.moments) > 0 {
		s.On = maybe(g, 3, g.moments...)
	}

	return s
}

// vary chooses the variant of a step.
func (g *generator) vary(s step) step {
	switch s.Do {
	case "poison", "break", "outage":
		s.How = pick(g, g.failures...)
		if how := failure(s.How); s.Do == "poison" && !how.hitsHandler() && how != failUndecodable {
			s.How = ""
		}

		s.Slow = maybe(g, 3, 3*second, 5*second, 10*second)
		if g.hasLasting && s.Do != "outage" && g.oneIn(2) {
			s.For = forever
		}

		// A bare majority breaks, for long enough that its members count as failing.
		if s.Do == "break" && g.hasZones && s.N%2 == 0 {
			s.Machine = 0
			s.N = min(4+g.s.Machines/2, 6)
			s.For = max(s.For, 50*second)
		}

	case "slow key":
		s.Slow = pick(g, 5*second, 10*second, 40*second)

	case "throttle":
		s.For = pick(g, s.For, forever)

	case "unlist":
		s.How = maybe(g, 2, "all", "replace")
		s.For = pick(g, s.For, forever)

	case "join":
		s.Machine = max(s.Machine, min(g.s.Machines+s.N%2, maxMachines-1))

	case "stop", "crash":
		s.For = pick(g, 0, s.For, forever)
		s.On = maybe(g, 4, s.On, "planner")

	case "deploy":
		s.How = pick(g, "", "concurrency", "batch", "skip", "bounds", "bounds")
		s.For = pick(g, s.For, forever)

	case "cut", "cut all":
		s.How = pick(g, "", "requests", "responses", "responses", "refused", "reset", "slow", "watches", "watches")
		if s.How == "watches" && g.s.hasGroup(kindCallers) {
			s.How = "responses"
		}

		s.For = min(s.For, 25*second)
		s.On = maybe(g, 2, s.On, "planner")

	case "no space", "suspend", "leader", "slow etcd":
		s.For = min(s.For, 25*second)

	case "restore etcd":
		s.How = maybe(g, 2, "twice", "hasty")

	case "restore":
		// A part that is still open would simply repeat its steps.
		if g.s.Groups[s.Group].Kind == kindJob && s.N%2 == 0 {
			s.On = "control/finished/"
		}

	case "truncate":
		s.How = pick(g, "", "after outage", "with owner")

	case "reset":
		s.How = maybe(g, 2, "reapply", "reapply", "offset")

	case "burst":
		// Large ones take too long, unless the program is fast.
		spec := g.s.Groups[s.Group]
		isFast := spec.Dependency == dependency{} && spec.Program.CheckpointCount == 0 && spec.Program.BufferBytes == 0

		// Without keys, they could all fail at the same time. That is too many for a map of pointers, see detsched.
		if !isFast || spec.Input.Keys == 0 || g.s.has("burst") {
			s.N %= 5
		}
	}

	return s
}
