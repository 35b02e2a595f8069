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
	// diskReservationBytes is how much of the disk budget a body reserves at a time.
	diskReservationBytes = 1 << 20
	// maxBytesWithoutFile is how much memory a body may use if it cannot get a file. It matches ingress-nginx's default
	// limit on the body size.
	maxBytesWithoutFile = 1 << 20
)

type block [blockSize]byte

var blockPool = sync.Pool{New: func() any { return new(block) }}

// ErrFull means that there is no room for the rest of a body. The Body still holds everything read so far.
var ErrFull = errors.New("no room for the body")

// Body is the buffered body of one request. It consists of full blocks in memory, then full blocks in a file, then a
// partly filled tail block. It uses space only for bytes that have arrived.
type Body struct {
	store          *Store
	client         netip.Addr
	maxMemoryBytes int64 // beyond this size, blocks go to a file

	mu                sync.Mutex // guards the fields below after Fill; a Transport may still read after the request ends
	memoryBlocks      []*block
	file              *os.File
	createFileFailed  bool
	fileBytes         int64  // bytes written to file
	reservedDiskBytes int64  // taken from the Store's disk budget
	tail              *block // nil after Close
	size              int64
}

// NewBody returns an empty body that stays in memory up to maxMemoryBytes. The caller must close it.
func (s *Store) NewBody(client netip.Addr, maxMemoryBytes int64) *Body {
	return &Body{
		store:          s,
		client:         connlimit.ClientKey(client),
		maxMemoryBytes: maxMemoryBytes,
		tail:           blockPool.Get().(*block),
	}
}

// Fill reads r until EOF, or returns ErrFull if there is no more room. Call it once, before any other method.
func (b *Body) Fill(r io.Reader) error {
	var used int
	for {
		n, err := r.Read(b.tail[used:])
		used += n
		b.size += int64(n)
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
		if used < blockSize {
			continue
		}

		// The tail block is full, so store it and start filling an empty one.
		if !b.storeTail() {
			if !b.createFileFailed { // createFile has logged that failure
				b.store.reportFull()
			}
			return ErrFull
		}
		used = 0
	}
}

// storeTail moves the full tail block to memory or to the file, and reports whether there was room.
func (b *Body) storeTail() bool {
	if b.size <= b.maxMemoryBytes && b.moveTailToMemory() {
		return true
	}
	if b.moveTailToFile() {
		return true
	}
	// The file cannot be used, so let the body exceed its usual share of memory.
	return b.size <= maxBytesWithoutFile && b.moveTailToMemory()
}

// moveTailToMemory keeps the tail block in memory and starts a new one. It fails if the body already uses a file, or if
// the memory budget is exhausted.
func (b *Body) moveTailToMemory() bool {
	if b.fileBytes > 0 || !b.store.memoryBudget.acquire(b.client, blockSize) {
		return false
	}
	b.memoryBlocks = append(b.memoryBlocks, b.tail)
	b.tail = blockPool.Get().(*block)
	return true
}

// moveTailToFile appends the tail block to the file so that the block can be reused, and reports whether that
// succeeded.
func (b *Body) moveTailToFile() bool {
	if b.fileBytes == b.reservedDiskBytes && !b.reserveDisk() {
		return false
	}
	if _, err := b.file.WriteAt(b.tail[:], b.fileBytes); err != nil {
		return false
	}
	b.fileBytes += blockSize
	return true
}

// reserveDisk reserves more disk space for the body, creating its file if needed, and reports whether that succeeded.
func (b *Body) reserveDisk() bool {
	s := b.store
	if b.createFileFailed || !s.diskBudget.acquire(b.client, diskReservationBytes) {
		return false
	}

	// Create the file on first use, unless the client has too many files open.
	if b.file == nil && s.fileBudget.acquire(b.client, 1) {
		b.file = s.createFile()
		if b.file == nil {
			s.fileBudget.release(b.client, 1)
			b.createFileFailed = true
		}
	}

	if b.file == nil || !s.hasFreeSpace(b.file) {
		s.diskBudget.release(b.client, diskReservationBytes)
		return false
	}

	b.reservedDiskBytes += diskReservationBytes
	return true
}

// Content returns what Fill has read. It is valid until Close.
func (b *Body) Content() message.Body {
	if b.size < blockSize {
		return message.BytesBody(b.tail[:b.size])
	}
	return message.Body{Length: b.size, Stream: &bodyReader{body: b}}
}

// Close frees the body's memory and file. It may be called more than once, and on nil.
func (b *Body) Close() {
	if b == nil {
		return
	}

	b.mu.Lock()
	defer b.mu.Unlock()

	if b.tail == nil {
		return
	}
	if b.file != nil {
		b.file.Close()
		b.store.fileBudget.release(b.client, 1)
	}

	b.store.diskBudget.release(b.client, b.reservedDiskBytes)
	b.store.memoryBudget.release(b.client, int64(len(b.memoryBlocks))*blockSize)
	for _, used := range append(b.memoryBlocks, b.tail) {
		blockPool.Put(used)
	}
	b.memoryBlocks = nil
	b.tail = nil
}

// bodyReader reads a Body from the start. It implements message.BufferedStream.
type bodyReader struct {
	body   *Body
	offset int64
}

func (r *bodyReader) Read(p []byte) (n int, err error) {
	b := r.body
	b.mu.Lock()
	defer b.mu.Unlock()

	// The body is stored in three parts: memory blocks, the file, and the tail block. Read from the part that contains
	// r.offset. fileOffset is relative to the start of the file.
	fileOffset := r.offset - int64(len(b.memoryBlocks))*blockSize
	switch {
	case r.offset == b.size:
		// Nothing is left to read.
	case b.tail == nil: // the body was closed
		return 0, os.ErrClosed
	case fileOffset < 0: // in a memory block
		n = copy(p, b.memoryBlocks[r.offset/blockSize][r.offset%blockSize:])
	case fileOffset < b.fileBytes: // in the file
		n, err = b.file.ReadAt(p[:min(int64(len(p)), b.fileBytes-fileOffset)], fileOffset)
	default: // in the tail block
		n = copy(p, b.tail[fileOffset-b.fileBytes:][:b.size-r.offset])
	}

	r.offset += int64(n)
	if r.offset == b.size {
		err = io.EOF
	}
	return n, err
}

func (r *bodyReader) Reopen() message.Stream { return &bodyReader{body: r.body} }
func (*bodyReader) Ready() bool              { return true }
func (*bodyReader) Trailer() message.Header  { return nil }
func (*bodyReader) Close() error             { return nil }
