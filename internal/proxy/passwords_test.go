package proxy

import (
	"context"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"testing"
	"time"

	"minato/internal/model"
)

// TestPasswordFilesAsInNginx logs in at the proxy and at nginx. Unless a case says otherwise, a hash is of "secret".
func TestPasswordFilesAsInNginx(t *testing.T) {
	const apr1, sha = "$apr1$abcdefgh$h9FWgUz3n9YxylKLlR5SQ/", "{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ="
	const sha256 = "kpa26zwgX83BPSR8d7w93OIXbFt/d3UOTZaAu5vsTM6"
	const bcrypt = "abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW"
	type example struct{ file, admitted, refused string } // logins, with "|" between them
	cases := []example{
		{"#bob:" + apr1 + "\n", "", "#bob:secret|bob:secret"},
		{"# staff\n\nada:" + apr1 + "\n#bob:" + sha, "ada:secret", "#bob:secret|bob:secret|Ada:secret"},
		{"bob:{PLAIN}first\nbob:{PLAIN}second\n", "bob:first", "bob:second"},
		{"bob:!\nbob:" + apr1 + "\n", "", "bob:secret|bob:!"},
		{"bob:\nbob:" + apr1 + "\n", "", "bob:secret|bob:"},
		{"bob:!" + apr1 + "\n", "", "bob:secret"},
		{"bob:{PLAIN}a:b\n", "bob:a", "bob:a:b"},
		{"bob:{PLAIN}\n", "bob:", "bob:x"},
		{"bob:{PLAIN} a \n", "bob: a ", "bob:a"},
		{"bob:secret\n", "", "bob:secret"},
		{"bob:{plain}secret\n", "", "bob:secret"},
		{":" + apr1 + "\n", "", ":secret"},
		{" bob:" + apr1 + "\n\teve:" + apr1, " bob:secret", "bob:secret|eve:secret"},
		{"bob :" + apr1 + "\neve: " + apr1, "bob :secret", "bob:secret|eve:secret"},
		{"ada:" + sha + "\rbob:" + sha + "\r", "ada:secret", "bob:secret"},
		{"\rbob:" + sha + "\n", "", "bob:secret|\rbob:secret"},
		{"\ufeffada:" + sha + "\nbob:" + sha, "bob:secret", "ada:secret"},
		{"jörg:" + sha, "jörg:secret", "jorg:secret"},
		{"bob:abmF1QH4PEr.E", "bob:", "bob:x"},
		{"bob:x9EJWQtcT4IUM", "bob:longer than eight|bob:longer t", "bob:longer"},
		{"bob:ZzxlWflrUImG2", "bob:pässwort", "bob:passwort"},
		{"bob:$5$rounds=x$salt$" + sha256 + "\neve:$5$rounds=1$" + sha256, "", "bob:secret|eve:secret"},
	}
	for _, hash := range []string{
		apr1, sha, "{SSHA}gVK8WC9YyFT1gMsQHTGCgT3sSv5zYWx0", "{PLAIN}secret", "$1$abcdefgh$cHJi5PXp/ki/ktXzqlk6I1",
		"abNANd1rDfiNc", "./17m29LFAflg", "zz1T8N4tWvmbE", "Q7/JlSt8bzR1o",
		"$2a$04$" + bcrypt, "$2b$04$" + bcrypt, "$2y$04$" + bcrypt, "$5$salt$" + sha256, "$5$rounds=5000$salt$" + sha256,
		"$6$rounds=1000$salt$HNxBeBnDfSfUrTj6KiLnmd7tGCvHEmcExh8kl/S0cZ5WrCciNZgfhbpkeFQ4JfkHX.8vPq45lY0iINnCx1Lkm.",
	} {
		cases = append(cases, example{
			fmt.Sprintf("lf:%[1]s\ncrlf:%[1]s\r\nthird:%[1]s:Bob: admin\nspace:%[1]s \nlast:%[1]s", hash),
			"lf:secret|crlf:secret|third:secret|last:secret", "lf:Secret|lf:|lf:" + hash + "|space:secret"})
	}
	app, w, hosts := saying(t, "app"), start(t, nil), map[string]string{}
	for n, c := range cases {
		passwords, directives := withPasswords(t, c.file)
		w.change(w.serve(fmt.Sprint("h", n), app), func(i *model.Ingress) {
			i.EditPolicy().Access = &model.AccessControl{Basic: &model.BasicAuth{Passwords: passwords}}
		})
		hosts[fmt.Sprint("h", n)] = "location / {" + directives + "proxy_pass http://" + app + ";}"
	}
	original := nginx(t, hosts)
	for n, c := range cases {
		for want, logins := range map[string]string{"200": c.admitted, "401": c.refused} {
			for credentials := range strings.FieldsFuncSeq(logins, func(c rune) bool { return c == '|' }) {
				host := fmt.Sprint("h", n)
				got, _ := answerOf(t, w.plain, host, "/", login(credentials))
				theirs, _ := answerOf(t, original, host, "/", login(credentials))
				if theirs == "500" { // Debian's crypt(3) fails for a hash that it cannot read
					theirs = "401"
				}
				if got != want || theirs != want {
					t.Errorf("file %q, login %q: %s, nginx %s, want %s", c.file, credentials, got, theirs, want)
				}
			}
		}
	}
}

func TestAPasswordCheckKnowsItsClientAndWhenItLeaves(t *testing.T) {
	w, clients, left := start(t, nil), make(chan netip.Addr, 1), make(chan struct{})
	passwords := model.HidePasswords(func(ctx context.Context, l model.Login) bool {
		clients <- l.Client
		<-ctx.Done()
		close(left)
		return false
	})
	w.change(w.serve("x", saying(t, "x")), func(i *model.Ingress) {
		i.EditPolicy().Access = &model.AccessControl{Basic: &model.BasicAuth{Passwords: passwords}}
	})

	c := connect(t, w.plain)
	io.WriteString(c, "GET / HTTP/1.1\r\nHost: x\r\nAuthorization: Basic YTpi\r\n\r\n")
	if client := <-clients; client != loopback {
		t.Errorf("the client is %v", client)
	}
	c.Close()
	select {
	case <-left:
	case <-time.After(wait):
		t.Error("the check still waits, although its client has left")
	}
}
