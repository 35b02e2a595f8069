//go:build linux

package instance

import (
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"minato/test/kit/previous"
	"minato/test/kit/world"
)

// Each start of the previous release makes the next one of this release a first start again.
func TestPowerCutsInTheFirstStartAfterThePreviousRelease(t *testing.T) {
	earlier := previous.Minato(t)
	t.Logf("-seed %d", *seed)
	random := rand.New(rand.NewPCG(*seed, 0))
	p := &powerTest{Machine: world.NewMachine(t), t: t, objects: map[string]string{}}
	current := p.Minato
	use := func(program string) time.Duration {
		began := time.Now()
		p.Minato = program
		if r := p.Up(upFlags...); r.Err != nil {
			t.Fatalf("%s up: %v\n%s", program, r.Err, r.Output())
		}
		took := time.Since(began)
		p.connect()
		p.checkObjects()
		p.writeObjects(t.Context())
		p.Kill(t) // so the other release gets a log that it has to replay
		return took
	}
	use(earlier)
	took := use(current)
	for cut := range *cuts {
		use(earlier)
		p.Must(t, "sync", "--file-system", p.StateDir) // the first releases leave some files to the kernel
		p.Minato = current
		var starting sync.WaitGroup
		starting.Go(func() { p.Up(upFlags...) })
		time.Sleep(time.Duration((float64(cut) + random.Float64()) / float64(*cuts) * float64(took)))
		p.Cut(t)
		starting.Wait()
		p.Boot(t)
		use(current)
	}
	if want := 200 * (1 + *cuts); len(p.objects) != want {
		t.Errorf("%d of %d objects were written", len(p.objects), want)
	}
}
