package plan

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestIsStandby(t *testing.T) {
	t.Parallel()
	type situation struct {
		Input
		Newcomer

		vacancies int
	}
	for name, test := range map[string]struct {
		change func(s *situation)
		want   bool
	}{
		"in a rollout":               {func(*situation) {}, true},
		"a partition is paused":      {func(s *situation) { s.Paused = []bool{true} }, true},
		"another one fills the gap":  {func(s *situation) { s.vacancies, s.Members[1].New = 1, true }, true},
		"a member has left":          {func(s *situation) { s.vacancies = 1 }, false},
		"it has waited":              {func(s *situation) { s.Age = StandbyFor }, false},
		"it is a canary":             {func(s *situation) { s.FirstOfVersion = true }, false},
		"only one member would work": {func(s *situation) { s.Members[1].Cordoned = true }, false},
		"it has a pin":               {func(s *situation) { s.Pin = []int32{2} }, false},
		"the others are full":        {func(s *situation) { s.Members[0].Capacity, s.Members[1].Capacity = 1, 2 }, false},
		"the others are excluded":    {func(s *situation) { s.Excluded = [][2]int32{{0, 0}, {0, 1}} }, false},
	} {
		s := situation{Input: uniform(4, 3), Newcomer: Newcomer{Member: 2}}
		s.Owner, s.Members[2].New = []int32{0, 0, 1, 1}, true
		test.change(&s)
		require.Equal(t, test.want, IsStandby(s.Input, s.Newcomer, s.vacancies), name)
	}
}
