package flagfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	encoding "golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// lineError is an error at a line of a file.
type lineError struct {
	file string
	line int
	err  error
}

// Error returns the message with its file and line. It cuts the middle out of a long message, which may quote a huge
// value.
func (e *lineError) Error() string {
	const half = 200
	text := e.err.Error()
	if len(text) > 2*half {
		text = strings.ToValidUTF8(text[:half]+"..."+text[len(text)-half:], "")
	}
	return fmt.Sprintf("%s:%d: %s", e.file, e.line, text)
}

func (e *lineError) Unwrap() error { return e.err }

// readText returns the content of a file as UTF-8. It limits the size, because the file may be an endless pipe or
// device.
func readText(file string) ([]byte, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, fmt.Errorf("read the configuration: %w", err)
	}
	defer f.Close()

	text, err := io.ReadAll(io.LimitReader(f, maxFileBytes+1))
	if err != nil {
		return nil, fmt.Errorf("read the configuration: %w", err)
	}
	if len(text) > maxFileBytes {
		return nil, fmt.Errorf("%s is larger than 1 MiB, the limit of a configuration file", file)
	}

	// Remove a byte order mark, and convert the text if the mark indicates UTF-16.
	text, _, err = transform.Bytes(encoding.BOMOverride(transform.Nop), text)
	if err != nil {
		return nil, fmt.Errorf("decode %s: %w", file, err)
	}

	text = bytes.ReplaceAll(text, []byte("\n\ufeff"), []byte("\n")) // byte order marks left by concatenating files
	text = bytes.ReplaceAll(text, []byte("\u00a0"), []byte(" "))    // no-break spaces, as copied from a web page

	// Check for invalid characters here, because the YAML parser's error would not name the line.
	for i, line := range splitLines(text) {
		if !utf8.ValidString(line) || strings.ContainsFunc(line, isControl) {
			return nil, &lineError{file, i + 1,
				fmt.Errorf("%.60q has a character that YAML does not allow; save the file as UTF-8", line)}
		}
	}
	return text, nil
}

func isControl(r rune) bool { return unicode.IsControl(r) && r != '\t' && r != '\u0085' }

func splitLines(text []byte) []string {
	return strings.Split(strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(text)), "\n")
}

var (
	yamlErrorRE     = regexp.MustCompile(`^(?s)(?:yaml: )?(?:line (\d+): )?(.*)`)
	unknownAnchorRE = regexp.MustCompile(`^unknown anchor '(.*)'`)
)

// syntaxError converts an error of the YAML parser into one that names and quotes the offending line.
func syntaxError(file string, text []byte, err error) error {
	lines := splitLines(text)
	parts := yamlErrorRE.FindStringSubmatch(err.Error())
	line, _ := strconv.Atoi(parts[1]) // 0 if the message has no line number
	problem := parts[2]
	// The parser gives no line for an unknown anchor, so find the line that refers to it as *NAME.
	if anchor := unknownAnchorRE.FindStringSubmatch(problem); anchor != nil {
		line = 1 + slices.IndexFunc(lines, func(l string) bool { return strings.Contains(l, "*"+anchor[1]) })
	} else if hasZeroBasedLineNumber(problem) {
		line++
	}

	line = min(max(line, 1), len(lines))
	problem = fmt.Sprintf("invalid YAML at or after %.60q: %s", lines[line-1], problem)
	if strings.HasPrefix(strings.TrimLeft(lines[line-1], " "), "\t") {
		problem += "; indent with spaces, not tabs"
	}
	return &lineError{file, line, errors.New(problem)}
}

// hasZeroBasedLineNumber reports whether problem is one of the YAML parser's errors whose line number starts at 0.
func hasZeroBasedLineNumber(problem string) bool {
	rest, ok := strings.CutPrefix(problem, "did not find expected ")
	if !ok {
		return false
	}
	return rest == "key" || rest == "node content" ||
		strings.HasPrefix(rest, "',' or") || strings.HasPrefix(rest, "'-'") || strings.HasPrefix(rest, "<")
}
