//go:build linux

package server

import (
	"io"
	"maps"
	"os"
	"sync"
	"time"
)

// shownFor is how long shown remembers a log. kubectl attaches right after it has printed the log.
const shownFor = time.Minute

// shown remembers how much of a container's output was already sent as its log, for containers with only one client.
// kubectl 1.36 prints the log and then attaches. Earlier versions only attach. Both must get the whole output, and only
// once.
type shown struct {
	mu   sync.Mutex
	logs map[string]shownLog // by container id
}

type shownLog struct {
	file           os.FileInfo
	stdout, stderr int64 // bytes
	at             time.Time
}

func (s *shown) remember(id string, log shownLog) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.logs == nil {
		s.logs = make(map[string]shownLog)
	}
	maps.DeleteFunc(s.logs, func(_ string, l shownLog) bool { return log.at.Sub(l.at) > shownFor })
	s.logs[id] = log
}

// take returns how much of a container's log was sent, and forgets it. It returns zero if the log is a different file
// by now.
func (s *shown) take(id, path string) shownLog {
	s.mu.Lock()
	log, ok := s.logs[id]
	delete(s.logs, id)
	s.mu.Unlock()
	now, err := os.Stat(path)
	if !ok || err != nil || !os.SameFile(log.file, now) {
		return shownLog{}
	}
	return log
}

// counter counts the bytes that are written.
type counter struct {
	io.Writer
	n int64
}

func (c *counter) Write(p []byte) (int, error) {
	n, err := c.Writer.Write(p)
	c.n += int64(n)
	return n, err
}

// skipper leaves out the first bytes that are written.
type skipper struct {
	io.Writer
	left int64
}

func (s *skipper) Write(p []byte) (int, error) {
	skip := min(int64(len(p)), s.left)
	s.left -= skip
	if skip == int64(len(p)) {
		return len(p), nil
	}
	n, err := s.Writer.Write(p[skip:])
	return n + int(skip), err
}
