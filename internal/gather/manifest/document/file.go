package document

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// maxFileSize limits the size of each input file and of stdin.
const maxFileSize = 64 << 20

// ErrNotText is the error for a file that is binary, or in an unknown encoding.
var ErrNotText = errors.New("this is not text in UTF-8, or in UTF-16 with a byte order mark; save it as UTF-8")

// ReadFile is like Read, but reads the file at path.
func ReadFile(name, path string) ([]byte, error) {
	f, err := os.Open(path)
	if e, ok := errors.AsType[*os.PathError](err); ok {
		e.Path = name
	}
	if err != nil {
		return nil, fmt.Errorf("read manifests: %w", err)
	}
	defer f.Close()

	return Read(name, f)
}

// Read reads text and normalizes it to UTF-8 with Unix line endings. name is only used in error messages.
func Read(name string, r io.Reader) ([]byte, error) {
	text, err := io.ReadAll(io.LimitReader(r, maxFileSize+1))
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	if len(text) > maxFileSize {
		return nil, fmt.Errorf("%s is larger than the limit of %d MiB", name, maxFileSize>>20)
	}

	// Windows PowerShell writes UTF-16 with a byte order mark. Like kubectl, this reads other text as UTF-8.
	if text, _, err = transform.Bytes(unicode.BOMOverride(unicode.UTF8.NewDecoder()), text); err != nil {
		return nil, fmt.Errorf("decode %s: %w", name, err)
	}
	if bytes.IndexByte(text, 0) >= 0 {
		return text, ErrNotText
	}

	text = bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n"))
	text = bytes.ReplaceAll(text, []byte("\r"), []byte("\n"))
	return bytes.ReplaceAll(text, []byte("\n\ufeff"), []byte("\n")), nil // byte order marks of concatenated files
}

// IsFile reports whether path is a regular file, following symlinks. It excludes named pipes, because opening one can
// block forever.
func IsFile(path string) bool {
	stat, err := os.Stat(path)
	return err == nil && stat.Mode().IsRegular()
}

// IsDir reports whether path is a directory, following symlinks.
func IsDir(path string) bool {
	stat, err := os.Stat(path)
	return err == nil && stat.IsDir()
}
