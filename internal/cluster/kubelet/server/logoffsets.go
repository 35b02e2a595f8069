//go:build linux

package server

import (
	"io"
	"maps"
	"os"
	"sync"
	"time"
)

// logOffsetTTL is how long a log offset is kept. It can be short, because kubectl attaches right after it has printed
// the log.
const logOffsetTTL = time.Minute

// logOffsetCache remembers how much of a stdinOnce container's output was already sent in response to a log request.
// kubectl 1.36 prints the log and then attaches, while earlier versions only attach. With every version, the user must
// get the whole output exactly once.
type logOffsetCache struct {
	mu            sync.Mutex
	byContainerID map[string]logOffset
}

// logOffset records how much of a log file was sent to a client.
type logOffset struct {
	file                     os.FileInfo
	stdoutBytes, stderrBytes int64
	sentAt                   time.Time
}

// store saves the log offset of a container, and evicts expired entries.
func (c *logOffsetCache) store(id string, offset logOffset) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.byContainerID == nil {
		c.byContainerID = make(map[string]logOffset)
	}
	maps.DeleteFunc(c.byContainerID, func(_ string, old logOffset) bool {
		return offset.sentAt.Sub(old.sentAt) > logOffsetTTL
	})
	c.byContainerID[id] = offset
}

// take removes and returns the log offset of a container. It returns a zero offset if there is none, or if the log file
// at path has been replaced since.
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

// countingWriter counts the bytes written through it.
type countingWriter struct {
	io.Writer
	written int64
}

func (c *countingWriter) Write(p []byte) (int, error) {
	n, err := c.Writer.Write(p)
	c.written += int64(n)
	return n, err
}

// skippingWriter discards the first bytesToSkip bytes, and passes the rest to Writer.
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
