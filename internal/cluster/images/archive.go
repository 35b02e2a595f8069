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

// ErrCorruptArchive indicates that an archive is truncated or cannot be decompressed.
var ErrCorruptArchive = errors.New("the archive is damaged or incomplete; copy or save it again")

// newDecompressor detects gzip, zstd, xz or bzip2 by the magic bytes of r, and returns a reader for the decompressed
// content. It returns nil if r is not compressed.
func newDecompressor(r *bufio.Reader) (io.ReadCloser, error) {
	header, _ := r.Peek(10) // a short read is fine: it just matches fewer formats
	hasMagic := func(offset int, magic string) bool {
		return len(header) > offset && strings.HasPrefix(string(header[offset:]), magic)
	}

	switch {
	case hasMagic(0, "\x1f\x8b"): // gzip
		return gzip.NewReader(r)
	// zstd, or the skippable frame that pzstd starts with
	case hasMagic(0, "\x28\xb5\x2f\xfd"), hasMagic(1, "\x2a\x4d\x18"):
		// Allow the 2 GiB window that `zstd --long=31` uses.
		z, err := zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(1<<31))
		if err != nil {
			return nil, err
		}
		return z.IOReadCloser(), nil
	case hasMagic(0, "\xfd7zXZ\x00"): // xz
		z, err := xz.NewReader(r)
		return io.NopCloser(z), err
	case hasMagic(0, "BZh") && hasMagic(4, "1AY&SY"): // bzip2
		return io.NopCloser(bzip2.NewReader(r)), nil
	}
	return nil, nil
}

// decompressArchive returns the path of an uncompressed copy of file, or file itself if it is not compressed. The copy
// is in the blob directory, so the next collectGarbage removes it.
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

	_, err = io.Copy(tarFile, cancelableReader(ctx, decompressor))

	// Cancellation and disk errors do not mean that the archive is corrupt.
	var pathErr *fs.PathError
	if err != nil && ctx.Err() == nil && !errors.As(err, &pathErr) {
		err = fmt.Errorf("decompress: %w: %w", err, ErrCorruptArchive)
	}
	return tarFile.Name(), err
}

// unsupportedFormats describes, by their magic bytes, the files that people mistake for image archives.
var unsupportedFormats = map[string]string{
	"PK\x03\x04":       "a zip file",
	"7z\xbc\xaf":       "a 7z file",
	"\x04\x22\x4d\x18": "compressed with lz4",
	"\x1f\x8b\x08\x00": "compressed twice",
	"\x1f\x8b\x08\x08": "compressed twice",
}

// inspectArchive checks that file is a complete tar archive. It reports whether the archive contains manifest.json
// (`docker save`) and index.json (OCI layout).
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

	archive := tar.NewReader(f)
	for first := true; ; first = false {
		entry, err := archive.Next()
		switch {
		case errors.Is(err, io.EOF):
			return isDocker, isOCI, nil
		case err != nil && first:
			return false, false, fmt.Errorf("the file is not a tar file, so it is %w", ErrNotAnArchive)
		case err != nil:
			return false, false, fmt.Errorf("%w: %w", err, ErrCorruptArchive)
		}

		switch path.Clean(entry.Name) {
		case "manifest.json":
			isDocker = true
		case "index.json":
			isOCI = true
		}
	}
}
