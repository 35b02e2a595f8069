package corefile

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
	"minato/internal/dns/directive"
)

func TestTheErrorOfATemplateHasItsText(t *testing.T) {
	handle, err := Templates{{Type: "A", Answers: []string{"{{ .Name }} 60 IN A nowhere"}}}.Compile()
	if err != nil {
		t.Fatal(err)
	}
	var name dns.Name
	name.Parse([]byte("\x01a\x07example\x00"))
	err = handle(&directive.Query{Name: &name, Type: mdns.TypeA}).(*directive.Reply).Err
	if err == nil || !strings.Contains(err.Error(), `"a.example. 60 IN A nowhere"`) {
		t.Errorf("got %v", err)
	}
}

func TestATemplateCannotReadFiles(t *testing.T) {
	file := filepath.Join(t.TempDir(), "zone")
	if err := os.WriteFile(file, []byte("secret. 5 IN A 192.0.2.1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	compiled, err := (&Template{Type: "A", Answers: []string{"$INCLUDE " + file}}).compile()
	if err != nil {
		t.Fatal(err)
	}
	if reply, err := compiled.renderReply(templateData{}); err == nil {
		t.Errorf("got %v, want an error", reply.Answer)
	}
}
