package dashboard

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"minato/internal/model"
)

// These constants decide when failures in live traffic are a problem. A rollout or a scanner causes a few failures, or
// a short burst, and must not turn the page red.
const (
	rateWindow = time.Minute // rates and shares cover this time

	minFailures     = 3
	minFailureShare = 0.05
	minFailureSpan  = 10 * time.Second // from the first failure to the last
	clearAfter      = 30 * time.Second // without a failure
)

// sample is the traffic between two readings.
type sample struct {
	at       time.Time
	span     time.Duration // the time since the previous reading; 0 if there is none
	attempts int           // new connections or requests
	failures int
	cause    model.ResponseCause // the most frequent cause of the failed requests
}

// history holds the last minute of the traffic between one client and one destination, and decides whether its failures
// are a problem. A copy stays valid when the original records more samples.
type history struct {
	samples []sample
	// firstFailure and lastFailure span the current run of failures. They are zero once the run has ended.
	firstFailure, lastFailure time.Time
	isProblem                 bool
}

// record adds the sample of a reading. Every reading must add one, even if nothing has happened.
func (h *history) record(s sample) {
	h.samples = slices.DeleteFunc(append(slices.Clone(h.samples), s), func(old sample) bool {
		return s.at.Sub(old.at) >= rateWindow
	})

	if s.failures > 0 {
		h.firstFailure = cmp.Or(h.firstFailure, s.at)
		h.lastFailure = s.at
	} else if s.at.Sub(h.lastFailure) >= clearAfter {
		h.endRun()
		return
	}

	// A problem stays until its share has halved, so that a share near the limit does not make the page blink.
	attempts, _ := h.totalsSince(time.Time{})
	_, failures := h.totalsOfRun()
	share := float64(failures) / float64(max(attempts, failures, 1))
	if h.isProblem {
		h.isProblem = share >= minFailureShare/2
		return
	}

	lastsLong := h.lastFailure.Sub(h.firstFailure) >= minFailureSpan
	h.isProblem = lastsLong && failures >= minFailures && share >= minFailureShare
}

func (h *history) endRun() {
	if h.isProblem {
		h.forgetFailures()
	}
	h.firstFailure = time.Time{}
	h.lastFailure = time.Time{}
}

// forgetFailures is for failures whose cause is gone.
func (h *history) forgetFailures() {
	samples := slices.Clone(h.samples)
	for i := range samples {
		samples[i].failures = 0
	}
	*h = history{samples: samples}
}

// totalsOfRun counts the attempts and failures since the run began, or in the last minute if it began earlier.
func (h history) totalsOfRun() (attempts, failures int) { return h.totalsSince(h.firstFailure) }

func (h history) totalsSince(start time.Time) (attempts, failures int) {
	for _, s := range h.samples {
		if !s.at.Before(start) {
			attempts += s.attempts
			failures += s.failures
		}
	}
	return attempts, failures
}

func (h history) hasFailures() bool {
	return slices.ContainsFunc(h.samples, func(s sample) bool { return s.failures > 0 })
}

// strictOutcome is for failures that do not happen by chance, such as denials. A single one is Doubtful for a minute.
func (h history) strictOutcome() Outcome {
	switch {
	case h.isProblem:
		return Fails
	case h.hasFailures():
		return Doubtful
	}
	return Passes
}

// mainCause returns the cause of most failed requests in the current run.
func (h history) mainCause() model.ResponseCause {
	failures := map[model.ResponseCause]int{}
	for _, s := range h.samples {
		if !s.at.Before(h.firstFailure) {
			failures[s.cause] += s.failures
		}
	}
	return mostFrequent(failures)
}

func mostFrequent(counts map[model.ResponseCause]int) (most model.ResponseCause) {
	for _, cause := range slices.Sorted(maps.Keys(counts)) {
		if counts[cause] > counts[most] {
			most = cause
		}
	}
	return most
}

// describeLull says for how long nothing has failed, if that is long enough to suggest a repair.
func (h history) describeLull() string {
	lull := h.samples[len(h.samples)-1].at.Sub(h.lastFailure)
	if h.lastFailure.IsZero() || lull < minFailureSpan {
		return ""
	}
	return fmt.Sprintf("; none for %.0f s", lull.Seconds())
}

// since returns the time of the first failure in Unix seconds, or 0 if the run has ended.
func (h history) since() int64 { return max(h.firstFailure.Unix(), 0) }

// perMinute returns the rate of attempts.
func (h history) perMinute() int { return h.rate(func(s sample) int { return s.attempts }) }

func (h history) failuresPerMinute() int { return h.rate(func(s sample) int { return s.failures }) }

// rate returns a count per minute, rounded up.
func (h history) rate(count func(sample) int) int {
	var total int
	var span time.Duration
	for _, s := range h.samples {
		if s.span > 0 {
			total += count(s)
			span += s.span
		}
	}

	if span == 0 {
		return 0
	}
	return int(math.Ceil(float64(total) / span.Minutes()))
}
