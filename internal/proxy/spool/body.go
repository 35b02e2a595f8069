package spool

import (
	"errors"
	"io"
	"net/netip"
	"os"
	"sync"

	"minato/internal/proxy/message"
	"minato/internal/sys/connlimit"
)

const (
	blockSize = 32 << 10
	// diskStep is how much of the disk a body takes at once.
	diskStep = 1 << 20
	// withoutFile is how much memory a body may have if it gets no file. ingress-nginx accepts no more by default.
	withoutFile = 1 << 20
)

type block [blockSize]byte

var blocks = sync.Pool{New: func() any { return new(block) }}

// ErrFull says that there is no room for more of a body. The Body has all that was read so far.
var ErrFull = errors.New("no room for the body")

// Body is the content of one request: whole blocks in memory, then whole blocks in a file, and then the last block.
// It takes room only for bytes that have arrived.
type Body struct {
	store  *Store
	client netip.Addr
	memory int64 // beyond this size, it uses a file

	mu       sync.Mutex // of all below, after Fill: a Transport may still read when the request has ended
	first    []*block
	file     *os.File
	noFile   bool   // it has asked for one in vain
	filed    int64  // bytes in the file
	reserved int64  // of the Store's disk
	last     *block // nil after Close
	size     int64
}

// NewBody returns an empty body, which stays in memory up to the given size. The caller must close it.
func (s *Store) NewBody(client netip.Addr, memory int64) *Body {
	return &Body{store: s, client: connlimit.ClientKey(client), memory: memory, last: blocks.Get().(*block)}
}

// Fill reads up to the end of r. Call it once, before all other methods.
func (b *Body) Fill(r io.Reader) error {
	for used := 0; ; {
		n, err := r.Read(b.last[used:])
		used = used + n
		b.size = b.size + int64(n)
		switch {
		case err == io.EOF:
			return nil
		case err != nil:
			return err
		case used < blockSize:
		case b.size <= b.memory && b.toMemory(), b.toFile(), b.size <= withoutFile && b.toMemory():
			used = 0
		default:
			if !b.noFile { // which has been logged
				b.store.reportFull()
			}
			return ErrFull
		}
	}
}

// toMemory makes room in the last block, if it can.
func (b *Body) toMemory() bool {
	if b.filed > 0 || !b.store.memory.take(b.client, blockSize) {
		return false
	}
	b.first, b.last = append(b.first, b.last), blocks.Get().(*block)
	return true
}

// toFile makes room in the last block, if it can.
func (b *Body) toFile() bool {
	if b.filed == b.reserved && !b.reserve() {
		return false
	}
	if _, err := b.file.WriteAt(b.last[:], b.filed); err != nil {
		return false
	}
	b.filed += blockSize
	return true
}

func (b *Body) reserve() bool {
	s := b.store
	if b.noFile || !s.disk.take(b.client, diskStep) {
		return false
	}

	if b.file == nil && s.files.take(b.client, 1) {
		b.file = s.createFile()
		if b.file == nil {
			s.files.give(b.client, 1)
			b.noFile = true
		}
	}

	if b.file == nil || !s.spares(b.file) {
		s.disk.give(b.client, diskStep)
		return false
	}

	b.reserved += diskStep
	return true
}

// Content returns what Fill has read. It is valid until Close.
func (b *Body) Content() message.Body {
	if b.size < blockSize {
		return message.BytesBody(b.last[:b.size])
	}
	return message.Body{Length: b.size, Stream: &reader{body: b}}
}

// Close frees the room. It may be called again, and on nil.
func (b *Body) Close() {
	if b == nil {
		return
	}

	b.mu.Lock()
	defer b.mu.Unlock()

	if b.last == nil {
		return
	}
	if b.file != nil {
		b.file.Close()
		b.store.files.give(b.client, 1)
	}

	b.store.disk.give(b.client, b.reserved)
	b.store.memory.give(b.client, int64(len(b.first))*blockSize)
	for _, used := range append(b.first, b.last) {
		blocks.Put(used)
	}
	b.first, b.last = nil, nil
}

// reader is a message.BufferedStream.
type reader struct {
	body *Body
	at   int64
}

func (r *reader) Read(p []byte) (n int, err error) {
	b := r.body
	b.mu.Lock()
	defer b.mu.Unlock()

	switch inFile := r.at - int64(len(b.first))*blockSize; {
	case r.at == b.size:
	case b.last == nil:
		return 0, os.ErrClosed
	case inFile < 0:
		n = copy(p, b.first[r.at/blockSize][r.at%blockSize:])
	case inFile < b.filed:
		n, err = b.file.ReadAt(p[:min(int64(len(p)), b.filed-inFile)], inFile)
	default:
		n = copy(p, b.last[inFile-b.filed:][:b.size-r.at])
	}

	r.at += int64(n)
	if r.at == b.size {
		err = io.EOF
	}
	return n, err
}

func (r *reader) Reopen() message.Stream { return &reader{body: r.body} }
func (*reader) Ready() bool              { return true }
func (*reader) Trailer() message.Header  { return nil }
func (*reader) Close() error             { return nil }
