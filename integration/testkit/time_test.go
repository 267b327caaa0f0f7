package testkit

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestJudge_NeedsMostTriesToMeetLimit(t *testing.T) {
	t.Parallel()

	const limit = 2 * time.Second
	timely := try{took: time.Second}
	excused := try{took: 5 * time.Second, stalled: 4 * time.Second}
	late := try{took: 5 * time.Second, stalled: time.Second}

	require.Equal(t, met, judge([]try{timely}, limit))
	require.Equal(t, missed, judge([]try{late}, limit))

	// After a miss, one timely try is not enough.
	require.Equal(t, undecided, judge([]try{excused, timely}, limit))
	require.Equal(t, met, judge([]try{excused, timely, timely}, limit))
	require.Equal(t, missed, judge([]try{excused, timely, late}, limit))
	require.Equal(t, overloaded, judge([]try{excused, timely, excused, excused}, limit))

	// The kernel may have reported only half of the stalls.
	halfReported := try{took: 5 * time.Second, stalled: 2 * time.Second}
	require.Equal(t, undecided, judge([]try{halfReported, timely}, limit))
}

func TestStallHistory_CountsOnlyMeasuredInterval(t *testing.T) {
	t.Parallel()

	// The machine stalls throughout a setup of 10 s, for 1 s of the next 10, and throughout the cleanup.
	began := time.Now()
	history := stallHistory{
		{at: began},
		{at: began.Add(10 * time.Second), total: 10 * time.Second},
		{at: began.Add(20 * time.Second), total: 11 * time.Second},
		{at: began.Add(30 * time.Second), total: 21 * time.Second},
	}

	measured := Interval{Start: began.Add(10 * time.Second), Length: 10 * time.Second}
	require.Equal(t, time.Second, history.during(measured))

	// An interval that reaches into the cleanup gets no more of its stalls than fit.
	measured.Length += 2 * time.Second
	require.Equal(t, 3*time.Second, history.during(measured))
}
