package inspect

import "time"

// This file is the numbers behind the cells of tables, by which live screens sort. An unknown one is below all others.

const unknownValue = -1

// PartitionValues returns the numeric columns of [View.PartitionTable], by their heads.
func PartitionValues(now time.Time) map[string]func(Partition) float64 {
	return map[string]func(Partition) float64{
		"SINCE":  func(p Partition) float64 { return ageValue(now, p.Since) },
		"AGE":    func(p Partition) float64 { return ageValue(now, p.WrittenAt()) },
		"LAG":    func(p Partition) float64 { return optionalValue(p.Lag) },
		"BEHIND": func(p Partition) float64 { return optionalValue(p.LagSeconds) },
		"RATE":   func(p Partition) float64 { return p.Rate },
		"LOAD":   func(p Partition) float64 { return loadValue(p.Load) },
		"SEQUENCE": func(p Partition) float64 {
			if p.Checkpoint == nil {
				return unknownValue
			}

			return optionalValue(p.Checkpoint.SequenceNumber)
		},
	}
}

// MemberValues returns the numeric columns of [MemberTable] that live screens show, by their heads.
func MemberValues(now time.Time) map[string]func(MemberView) float64 {
	return map[string]func(MemberView) float64{
		"PARTITIONS": func(m MemberView) float64 { return float64(len(m.Partitions)) },
		"LOAD":       func(m MemberView) float64 { return loadValue(m.Load) },
		"RATE":       func(m MemberView) float64 { return m.Rate },
		"SINCE":      func(m MemberView) float64 { return ageValue(now, m.StartedAt) },
	}
}

func ageValue(now, then time.Time) float64 {
	if then.IsZero() {
		return unknownValue
	}

	// With fractions, busy rows would change places at each refresh. If we truncated the age, so would idle ones.
	return max(0, now.Sub(then.Truncate(time.Second)).Seconds())
}

func optionalValue(n *int64) float64 {
	if n == nil {
		return unknownValue
	}

	return float64(*n)
}

func loadValue(load *Load) float64 {
	if load == nil {
		return unknownValue
	}

	return load.Share
}
