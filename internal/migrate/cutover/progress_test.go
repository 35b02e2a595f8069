package cutover

import (
	"strings"
	"sync"
)

// progress has what a move has printed. Tests read it while the goroutines for several nodes write.
type progress struct {
	mu   sync.Mutex
	text strings.Builder
}

func (p *progress) Write(b []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.text.Write(b)
}

func (p *progress) String() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.text.String()
}
