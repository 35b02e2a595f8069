package lastgood

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io/fs"
	"iter"
	"os"
)

// The file begins with these eight bytes; frames follow. The first frame contains everything, and each later one
// contains the changes. A frame consists of a CRC-32C of the rest of the frame, the length of the table, the length of
// the configuration, the table and the configuration.
const (
	magic          = "minatoD2"
	frameHeaderLen = 3 * 4
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// writeFrameHeader completes the header of a frame. table is the length of the table in it.
func writeFrameHeader(frame []byte, tableLen int) {
	binary.BigEndian.PutUint32(frame[4:], uint32(tableLen))
	binary.BigEndian.PutUint32(frame[8:], uint32(len(frame)-frameHeaderLen-tableLen))
	binary.BigEndian.PutUint32(frame, crc32.Checksum(frame[4:], castagnoli))
}

// readFrames returns the frames of a file, up to the first one that is incomplete or damaged.
func readFrames(b []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(table, config []byte) bool) {
		if len(b) < len(magic) || string(b[:len(magic)]) != magic {
			return
		}

		for b = b[len(magic):]; len(b) >= frameHeaderLen; {
			table := frameHeaderLen + uint64(binary.BigEndian.Uint32(b[4:]))
			end := table + uint64(binary.BigEndian.Uint32(b[8:]))
			if end > uint64(len(b)) || binary.BigEndian.Uint32(b) != crc32.Checksum(b[4:end], castagnoli) {
				return
			}
			if !yield(b[frameHeaderLen:table], b[table:end]) {
				return
			}
			b = b[end:]
		}
	}
}

// journal is a file to which frames are appended. It is rewritten when the changes have become larger than the first
// frame.
type journal struct {
	path                           string
	minRewriteBytes                int64    // below this number of bytes, changes do not cause a rewrite
	file                           *os.File // nil: this process has not written a file yet
	info                           fs.FileInfo
	firstFrameBytes, appendedBytes int64 // bytes of the first frame, and of all later ones
}

// canAppend reports whether the frame should be appended. If not, the file is too large, or was moved or replaced.
func (j *journal) canAppend(frame []byte) bool {
	if j.appendedBytes+int64(len(frame)) > max(j.firstFrameBytes, j.minRewriteBytes) {
		return false
	}
	info, err := os.Stat(j.path)
	return err == nil && os.SameFile(info, j.info)
}

// appendFrame adds a frame. After an error, the end of the file may be incomplete.
func (j *journal) appendFrame(frame []byte) error {
	n, err := j.file.Write(frame)
	j.appendedBytes += int64(n)
	return err
}

// rewriteFile writes a new file with one frame, and puts it in the place of the old file.
func (j *journal) rewriteFile(frame []byte) (err error) {
	j.close()
	next := j.path + ".new" // during a takeover, both processes may write one; the last rename wins
	if err := ignoreNotExist(os.Remove(next)); err != nil {
		return err
	}
	if j.file, err = os.OpenFile(next, os.O_CREATE|os.O_EXCL|os.O_WRONLY|os.O_APPEND, 0o600); err != nil {
		return err
	}
	if _, err = j.file.WriteString(magic); err == nil {
		_, err = j.file.Write(frame)
	}
	if err == nil {
		j.info, err = j.file.Stat()
	}

	if err == nil {
		err = os.Rename(next, j.path)
	}
	if err != nil {
		j.close()
		return errors.Join(err, ignoreNotExist(os.Remove(next)))
	}

	j.firstFrameBytes = int64(len(frame))
	j.appendedBytes = 0
	return nil
}

func (j *journal) close() {
	if j.file != nil {
		_ = j.file.Close() // the file is not synced, so an error here does not matter
		j.file = nil
	}
}

// ignoreNotExist returns nil if the error only says that a file does not exist.
func ignoreNotExist(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// errDamaged says that a file is damaged, or was written by another version.
var errDamaged = errors.New("the file is damaged, or of another version")
