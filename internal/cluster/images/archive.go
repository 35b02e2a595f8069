package images

import (
	"archive/tar"
	"bufio"
	"compress/bzip2"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"

	"github.com/klauspost/compress/zstd"
	"github.com/ulikunitz/xz"
)

// ErrCorruptArchive says that an archive ends too early or cannot be decompressed.
var ErrCorruptArchive = errors.New("the archive is damaged or incomplete; copy or save it again")

// newDecompressor returns a reader of the content of r, or nil if r is not compressed. The first bytes decide.
func newDecompressor(r *bufio.Reader) (io.ReadCloser, error) {
	header, _ := r.Peek(10) // a shorter file matches fewer formats
	hasMagic := func(offset int, magic string) bool {
		return len(header) > offset && strings.HasPrefix(string(header[offset:]), magic)
	}

	switch {
	case hasMagic(0, "\x1f\x8b"):
		return gzip.NewReader(r)
	case hasMagic(0, "\x28\xb5\x2f\xfd"), hasMagic(1, "\x2a\x4d\x18"): // pzstd begins with a skippable frame
		z, err := zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(1<<31)) // --long=31
		if err != nil {
			return nil, err
		}
		return z.IOReadCloser(), nil
	case hasMagic(0, "\xfd7zXZ\x00"):
		z, err := xz.NewReader(r)
		return io.NopCloser(z), err
	case hasMagic(0, "BZh") && hasMagic(4, "1AY&SY"):
		return io.NopCloser(bzip2.NewReader(r)), nil
	}
	return nil, nil
}

// decompressArchive returns the path of the uncompressed archive. If this is a new file, sweep removes it.
func (s *Store) decompressArchive(ctx context.Context, file string) (string, error) {
	f, err := os.Open(file)
	if err != nil {
		return "", err
	}
	defer f.Close()

	decompressor, err := newDecompressor(bufio.NewReader(f))
	if err != nil {
		return "", fmt.Errorf("decompress: %w: %w", err, ErrCorruptArchive)
	}
	if decompressor == nil {
		return file, nil
	}
	defer decompressor.Close()

	tarFile, err := os.CreateTemp(string(s.blobs), "load-")
	if err != nil {
		return "", err
	}
	defer tarFile.Close()

	_, err = io.Copy(tarFile, readerFunc(func(p []byte) (int, error) {
		if err := ctx.Err(); err != nil {
			return 0, err
		}
		return decompressor.Read(p)
	}))
	if disk := new(fs.PathError); err != nil && ctx.Err() == nil && !errors.As(err, &disk) {
		err = fmt.Errorf("decompress: %w: %w", err, ErrCorruptArchive)
	}
	return tarFile.Name(), err
}

// unsupportedFormats are the first bytes of files that people mistake for image archives.
var unsupportedFormats = map[string]string{
	"PK\x03\x04":       "a zip file",
	"7z\xbc\xaf":       "a 7z file",
	"\x04\x22\x4d\x18": "compressed with lz4",
	"\x1f\x8b\x08\x00": "compressed twice",
	"\x1f\x8b\x08\x08": "compressed twice",
}

// inspectArchive checks that a file is a whole tar file, and reports whether it has the list of images of `docker save`
// and that of an OCI layout.
func inspectArchive(file string) (isDocker, isOCI bool, err error) {
	f, err := os.Open(file)
	if err != nil {
		return false, false, err
	}
	defer f.Close()

	var magic [4]byte
	if n, _ := f.ReadAt(magic[:], 0); n == 0 {
		return false, false, fmt.Errorf("the file is empty, so it is %w", ErrNotAnArchive)
	}
	if format, ok := unsupportedFormats[string(magic[:])]; ok {
		return false, false, fmt.Errorf("the file is %s; unpack it first", format)
	}

	for archive, first := tar.NewReader(f), true; ; first = false {
		switch entry, err := archive.Next(); {
		case errors.Is(err, io.EOF):
			return isDocker, isOCI, nil
		case err != nil && first:
			return false, false, fmt.Errorf("the file is not a tar file, so it is %w", ErrNotAnArchive)
		case err != nil:
			return false, false, fmt.Errorf("%w: %w", err, ErrCorruptArchive)
		default:
			isDocker = isDocker || path.Clean(entry.Name) == "manifest.json"
			isOCI = isOCI || path.Clean(entry.Name) == "index.json"
		}
	}
}
