package lastgood

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io/fs"
	"iter"
	"os"
)

// The file starts with magic, followed by frames. The first frame holds the full state, and each later one holds
// changes. A frame has this layout:
//
//	4 bytes   CRC-32C of the rest of the frame
//	4 bytes   length of the table
//	4 bytes   length of the configuration
//	variable  the table
//	variable  the configuration
const (
	magic          = "minatoD2"
	frameHeaderLen = 3 * 4
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// writeFrameHeader fills in the lengths and the checksum of a frame whose contents are already in place.
func writeFrameHeader(frame []byte, tableLen int) {
	configLen := len(frame) - frameHeaderLen - tableLen
	binary.BigEndian.PutUint32(frame[4:], uint32(tableLen))
	binary.BigEndian.PutUint32(frame[8:], uint32(configLen))
	binary.BigEndian.PutUint32(frame, crc32.Checksum(frame[4:], castagnoli))
}

// readFrames iterates over the table and the configuration of each frame in a file. It stops at the first frame that is
// incomplete or damaged.
func readFrames(data []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(table, config []byte) bool) {
		rest, ok := bytes.CutPrefix(data, []byte(magic))
		if !ok {
			return
		}

		for len(rest) >= frameHeaderLen {
			checksum := binary.BigEndian.Uint32(rest)
			tableEnd := frameHeaderLen + uint64(binary.BigEndian.Uint32(rest[4:]))
			frameEnd := tableEnd + uint64(binary.BigEndian.Uint32(rest[8:]))
			if frameEnd > uint64(len(rest)) || checksum != crc32.Checksum(rest[4:frameEnd], castagnoli) {
				return
			}

			if !yield(rest[frameHeaderLen:tableEnd], rest[tableEnd:frameEnd]) {
				return
			}
			rest = rest[frameEnd:]
		}
	}
}

// journal is an append-only file of frames. It is rewritten when the appended changes grow larger than the first frame.
type journal struct {
	path            string
	minRewriteBytes int64       // changes up to this size never cause a rewrite
	file            *os.File    // nil until this process has written the file
	fileInfo        fs.FileInfo // identifies file, to detect that path was replaced
	firstFrameBytes int64
	appendedBytes   int64 // total size of all later frames
}

// canAppend reports whether a frame may be appended. It returns false if the file must be rewritten, because it has
// grown too large or was moved or replaced.
func (j *journal) canAppend(frame []byte) bool {
	if j.appendedBytes+int64(len(frame)) > max(j.firstFrameBytes, j.minRewriteBytes) {
		return false
	}
	info, err := os.Stat(j.path)
	return err == nil && os.SameFile(info, j.fileInfo)
}

// appendFrame appends a frame to the file. After an error, the file may end in an incomplete frame.
func (j *journal) appendFrame(frame []byte) error {
	n, err := j.file.Write(frame)
	j.appendedBytes += int64(n)
	return err
}

// rewriteFile atomically replaces the file with a new one that contains only the given frame.
func (j *journal) rewriteFile(frame []byte) error {
	j.close()

	// During a handover, both processes may write this file. The last rename wins.
	tempPath := j.path + ".new"
	if err := ignoreNotExist(os.Remove(tempPath)); err != nil {
		return err
	}
	file, err := os.OpenFile(tempPath, os.O_CREATE|os.O_EXCL|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	j.file = file

	if err := j.writeAndRename(tempPath, frame); err != nil {
		j.close()
		return errors.Join(err, ignoreNotExist(os.Remove(tempPath)))
	}

	j.firstFrameBytes = int64(len(frame))
	j.appendedBytes = 0
	return nil
}

// writeAndRename writes the first frame to j.file, which was just created at tempPath, and moves the file into place.
func (j *journal) writeAndRename(tempPath string, frame []byte) (err error) {
	if _, err := j.file.WriteString(magic); err != nil {
		return err
	}
	if _, err := j.file.Write(frame); err != nil {
		return err
	}

	j.fileInfo, err = j.file.Stat()
	if err != nil {
		return err
	}
	return os.Rename(tempPath, j.path)
}

func (j *journal) close() {
	if j.file != nil {
		_ = j.file.Close() // the file is not synced, so an error here does not matter
		j.file = nil
	}
}

func ignoreNotExist(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// errDamaged is returned for a file that is corrupt or was written by another version.
var errDamaged = errors.New("the file is damaged, or of another version")
