package backup

import (
	"bytes"
	"compress/gzip"
	"errors"
	"strings"
	"testing"
)

func TestOtherFilesAreRefusedWithAReason(t *testing.T) {
	const head = `{"minatoBackup":1}`
	for _, text := range []string{"", "{}", "null", "[]", "text", `{"minatoBackup":-1}`, head, head + `{"end":true}`} {
		var file bytes.Buffer
		z := gzip.NewWriter(&file)
		z.Write([]byte(text))
		z.Close()
		if _, _, err := Read(&file); !errors.Is(err, ErrInvalid) || strings.Contains(err.Error(), "%!") {
			t.Errorf("%q: %v", text, err)
		}
	}
}
