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
	// diskReservationBytes is how much of the disk a body takes at once.
	diskReservationBytes = 1 << 20
	// maxBytesWithoutFile is how much memory a body may have if it gets no file. ingress-nginx accepts no more by default.
	maxBytesWithoutFile = 1 << 20
)

type block [blockSize]byte

var blockPool = sync.Pool{New: func() any { return new(block) }}

// ErrFull says that there is no room for more of a body. The Body has all that was read so far.
var ErrFull = errors.New("no room for the body")

// Body is the content of one request: whole blocks in memory, then whole blocks in a file, and then the last block.
// It takes room only for bytes that have arrived.
type Body struct {
	store          *Store
	client         netip.Addr
	maxMemoryBytes int64 // beyond this size, it uses a file

	mu                sync.Mutex // of all below, after Fill: a Transport may still read when the request has ended
	memoryBlocks      []*block
	file              *os.File
	createFileFailed  bool   // it has asked for one in vain
	fileBytes         int64  // bytes in the file
	reservedDiskBytes int64  // of the Store's disk
	tail              *block // nil after Close
	size              int64
}

// NewBody returns an empty body, which stays in memory up to the given size. The caller must close it.
func (s *Store) NewBody(client netip.Addr, maxMemoryBytes int64) *Body {
	return &Body{store: s, client: connlimit.ClientKey(client), maxMemoryBytes: maxMemoryBytes, tail: blockPool.Get().(*block)}
}

// Fill reads up to the end of r. Call it once, before all other methods.
func (b *Body) Fill(r io.Reader) error {
	for used := 0; ; {
		n, err := r.Read(b.tail[used:])
		used = used + n
		b.size = b.size + int64(n)
		switch {
		case err == io.EOF:
			return nil
		case err != nil:
			return err
		case used < blockSize:
		case b.size <= b.maxMemoryBytes && b.moveTailToMemory(), b.moveTailToFile(), b.size <= maxBytesWithoutFile && b.moveTailToMemory():
			used = 0
		default:
			if !b.createFileFailed { // which has been logged
				b.store.reportFull()
			}
			return ErrFull
		}
	}
}

// moveTailToMemory makes room in the last block, if it can.
func (b *Body) moveTailToMemory() bool {
	if b.fileBytes > 0 || !b.store.memory.acquire(b.client, blockSize) {
		return false
	}
	b.memoryBlocks, b.tail = append(b.memoryBlocks, b.tail), blockPool.Get().(*block)
	return true
}

// moveTailToFile makes room in the last block, if it can.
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

func (b *Body) reserveDisk() bool {
	s := b.store
	if b.createFileFailed || !s.disk.acquire(b.client, diskReservationBytes) {
		return false
	}

	if b.file == nil && s.files.acquire(b.client, 1) {
		b.file = s.createFile()
		if b.file == nil {
			s.files.release(b.client, 1)
			b.createFileFailed = true
		}
	}

	if b.file == nil || !s.hasFreeSpace(b.file) {
		s.disk.release(b.client, diskReservationBytes)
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

// Close frees the room. It may be called again, and on nil.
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
		b.store.files.release(b.client, 1)
	}

	b.store.disk.release(b.client, b.reservedDiskBytes)
	b.store.memory.release(b.client, int64(len(b.memoryBlocks))*blockSize)
	for _, used := range append(b.memoryBlocks, b.tail) {
		blockPool.Put(used)
	}
	b.memoryBlocks, b.tail = nil, nil
}

// bodyReader is a message.BufferedStream.
type bodyReader struct {
	body   *Body
	offset int64
}

func (r *bodyReader) Read(p []byte) (n int, err error) {
	b := r.body
	b.mu.Lock()
	defer b.mu.Unlock()

	switch fileOffset := r.offset - int64(len(b.memoryBlocks))*blockSize; {
	case r.offset == b.size:
	case b.tail == nil:
		return 0, os.ErrClosed
	case fileOffset < 0:
		n = copy(p, b.memoryBlocks[r.offset/blockSize][r.offset%blockSize:])
	case fileOffset < b.fileBytes:
		n, err = b.file.ReadAt(p[:min(int64(len(p)), b.fileBytes-fileOffset)], fileOffset)
	default:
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
