//go:build linux

package server

import (
	"io"
	"maps"
	"os"
	"sync"
	"time"
)

// logOffsetTTL is how long shown remembers a log. kubectl attaches right after it has printed the log.
const logOffsetTTL = time.Minute

// logOffsetCache remembers how much of a container's output was already sent as its log, for containers with only one client.
// kubectl 1.36 prints the log and then attaches. Earlier versions only attach. Both must get the whole output, and only
// once.
type logOffsetCache struct {
	mu            sync.Mutex
	byContainerID map[string]logOffset // by container id
}

type logOffset struct {
	file           os.FileInfo
	stdout, stderr int64 // bytes
	sentAt         time.Time
}

func (c *logOffsetCache) store(id string, offset logOffset) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byContainerID == nil {
		c.byContainerID = make(map[string]logOffset)
	}
	maps.DeleteFunc(c.byContainerID, func(_ string, l logOffset) bool { return offset.sentAt.Sub(l.sentAt) > logOffsetTTL })
	c.byContainerID[id] = offset
}

// take returns how much of a container's log was sent, and forgets it. It returns zero if the log is a different file
// by now.
func (c *logOffsetCache) take(id, path string) logOffset {
	c.mu.Lock()
	offset, ok := c.byContainerID[id]
	delete(c.byContainerID, id)
	c.mu.Unlock()
	current, err := os.Stat(path)
	if !ok || err != nil || !os.SameFile(offset.file, current) {
		return logOffset{}
	}
	return offset
}

// countingWriter counts the bytes that are written.
type countingWriter struct {
	io.Writer
	written int64
}

func (c *countingWriter) Write(p []byte) (int, error) {
	n, err := c.Writer.Write(p)
	c.written += int64(n)
	return n, err
}

// skippingWriter leaves out the first bytes that are written.
type skippingWriter struct {
	io.Writer
	bytesToSkip int64
}

func (s *skippingWriter) Write(p []byte) (int, error) {
	skip := min(int64(len(p)), s.bytesToSkip)
	s.bytesToSkip -= skip
	if skip == int64(len(p)) {
		return len(p), nil
	}
	n, err := s.Writer.Write(p[skip:])
	return n + int(skip), err
}
