package watchhistory

import (
	"testing"
	"time"
)

func TestOnlyTheNewestEventOutlivesItsAge(t *testing.T) {
	f := newFixture(t)
	began := time.Now()
	f.change(2, 50, "")
	f.expire(began.Add(maxAge))
	f.expect(f.watchFrom(1), 2, 50)

	f.expire(time.Now().Add(2 * maxAge))
	f.expectExpired(48)
	current := f.watchFrom(50)
	f.change(51, 55, "")
	f.expect(current, 51, 55)
	f.expect(f.watchFrom(49), 50, 55)
}
