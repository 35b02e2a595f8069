package source

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"minato/internal/model"
)

const checkTime = 100 * time.Millisecond

// slowLogins is a password file with a strong hash, for use in a synctest bubble. Every user's password is "secret".
type slowLogins struct {
	*loginChecker
	t        *testing.T
	checks   int // the checker runs one at a time
	requests sync.WaitGroup
}

func newSlowLogins(t *testing.T) *slowLogins {
	s := &slowLogins{t: t}
	s.loginChecker = newLoginChecker(func(_, password string) bool {
		s.checks++
		time.Sleep(checkTime)
		return password == "secret"
	})
	return s
}

func loginFrom(client byte, user, password string) model.Login {
	return model.Login{Client: netip.AddrFrom4([4]byte{192, 0, 2, client}), User: user, Password: password}
}

// start sends a login in the background, and returns when it is waiting.
func (s *slowLogins) start(ctx context.Context, login model.Login, want bool) {
	s.requests.Go(func() {
		if got := s.check(ctx, login); got != want {
			s.t.Errorf("%v is valid: %t", login, got)
		}
	})
	synctest.Wait()
}

func TestAGuessingClientDelaysAnotherByOneCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSlowLogins(t)
		for n := range 200 {
			s.start(t.Context(), loginFrom(1, "ada", fmt.Sprint(n)), false)
		}

		for _, user := range []string{"ada", "bob"} { // the second one arrives in a later round
			start := time.Now()
			if !s.check(t.Context(), loginFrom(2, user, "secret")) || time.Since(start) > 3*checkTime {
				t.Errorf("%s has waited for %v", user, time.Since(start))
			}
			synctest.Sleep(50 * checkTime)
		}
		s.requests.Wait()
	})
}

func TestLoginsThatNobodyWaitsForAreNotChecked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSlowLogins(t)
		ctx, leave := context.WithCancel(t.Context())
		for n := range 200 {
			s.start(ctx, loginFrom(byte(n), "ada", fmt.Sprint(n)), false)
		}
		s.start(ctx, loginFrom(1, "ada", "secret"), false)
		s.start(t.Context(), loginFrom(1, "ada", "secret"), true)

		leave()
		s.requests.Wait()
		if s.checks != 2 || s.pending.Len()+len(s.pendingCounts) > 0 {
			t.Errorf("%d checks, and %d logins of %d clients are left", s.checks, s.pending.Len(), len(s.pendingCounts))
		}
	})
}

func TestIdenticalLoginsShareACheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSlowLogins(t)
		for n := range 50 {
			s.start(t.Context(), loginFrom(byte(n%3), "ada", "secret"), true)
			s.start(t.Context(), loginFrom(byte(n%3), "ada", "wrong"), false)
		}
		s.requests.Wait()
		if !s.check(t.Context(), loginFrom(9, "ada", "secret")) || s.checks != 2 {
			t.Errorf("%d checks for two different logins", s.checks)
		}
	})
}

func TestAnOverlongPasswordIsNotHashed(t *testing.T) {
	c := newLoginChecker(func(_, _ string) bool { return true })
	for length, want := range map[int]bool{1024: true, 1025: false} {
		if got := c.check(t.Context(), loginFrom(1, "ada", strings.Repeat("x", length))); got != want {
			t.Errorf("a password of %d bytes is checked: %t", length, got)
		}
	}
}
