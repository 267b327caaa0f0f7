package simulation

import (
	"reflect"
	"slices"
)

// shrinker looks for a smaller scenario that still fails.
type shrinker struct {
	best  scenario
	fails func(scenario) bool
}

func shrink(s scenario, fails func(scenario) bool) scenario {
	k := &shrinker{best: s, fails: fails}

	for size := len(s.Steps) / 2; size > 1; size /= 2 {
		k.dropSteps(size)
	}

	// One simplification often permits another.
	for before := ""; before != encode(k.best); {
		before = encode(k.best)
		k.dropSteps(1)
		k.dropGroups()
		k.lowerCounts()
		k.zeroFields()
	}

	return k.best
}

// try keeps a change if the scenario still fails with it.
func (k *shrinker) try(change func(*scenario)) {
	next := k.best
	next.Groups = slices.Clone(next.Groups)
	next.Steps = slices.Clone(next.Steps)
	change(&next)

	if !reflect.DeepEqual(next, k.best) && k.fails(next) {
		k.best = next
	}
}

// dropSteps drops runs of steps. The later steps keep their times.
func (k *shrinker) dropSteps(size int) {
	for to := len(k.best.Steps); to > 0; to -= size {
		k.try(func(s *scenario) {
			from := max(0, to-size)
			for i := from; i < to && to < len(s.Steps); i++ {
				s.Steps[to].After += s.Steps[i].After
			}

			s.Steps = slices.Delete(s.Steps, from, to)
		})
	}
}

func (k *shrinker) dropGroups() {
	for i := len(k.best.Groups) - 1; i >= 0 && len(k.best.Groups) > 1; i-- {
		k.try(func(s *scenario) { s.Groups = slices.Delete(s.Groups, i, i+1) })
	}
}

func (k *shrinker) lowerCounts() {
	for n := 1; n < k.best.Machines; n++ {
		k.try(func(s *scenario) { s.Machines = n })
	}

	for i := range k.best.Groups {
		for n := 1; n < k.best.Groups[i].Partitions; n *= 2 {
			k.try(func(s *scenario) { s.Groups[i].Partitions = n })
		}
	}
}

// zeroFields tries the simplest value of each option, and of each detail of a step.
func (k *shrinker) zeroFields() {
	k.zeroEach(func(s *scenario) any { return &s.Options })

	for i := range k.best.Groups {
		k.try(func(s *scenario) { s.Groups[i].Without, s.Groups[i].Unlisted = nil, false })
		k.try(func(s *scenario) { s.Groups[i].Mixed = false })
		k.zeroEach(func(s *scenario) any { return &s.Groups[i].Program })
		k.zeroEach(func(s *scenario) any { return &s.Groups[i].Input })
		k.zeroEach(func(s *scenario) any { return &s.Groups[i].Dependency })
	}

	for i := range k.best.Steps {
		k.zeroEach(func(s *scenario) any { return &s.Steps[i] }, "Do", "After", "For")
	}
}

func (k *shrinker) zeroEach(part func(*scenario) any, except ...string) {
	for field := range reflect.TypeOf(part(&k.best)).Elem().Fields() {
		if !slices.Contains(except, field.Name) {
			k.try(func(s *scenario) { reflect.ValueOf(part(s)).Elem().FieldByIndex(field.Index).SetZero() })
		}
	}
}
