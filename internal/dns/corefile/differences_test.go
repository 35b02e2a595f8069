package corefile

import (
	"strings"
	"testing"

	"minato/internal/dns"
	"minato/internal/model"
)

func TestEachDifferenceFromCoreDNSIsAProblem(t *testing.T) {
	t.Setenv("UPSTREAM", "192.0.2.99")
	root := func(lines string) string { return ". {\n kubernetes cluster.local\n" + lines + "\n}\n" }
	for _, c := range []struct{ text, file, want string }{
		{root("hosts\n{\n 192.0.2.7 nas.home\n}"), "", "line 4: unexpected {"},
		{root("forward . {$UPSTREAM}"), "", "line 3: minato does not know CoreDNS's environment variable {$UPSTREAM}"},
		{root("acl {\n allow net {%UPSTREAM%}\n}"), "", "this acl blocks all clients"},
		{root("acl {\n permit\n}"), "", `line 4: acl: "permit" is not allow`},
		{root("acl {\n block net 10.0.0.0/33\n}"), "", "neither an address nor a range"},
		{root("acl {\n block type\n}"), "", "type needs a value"},
		{root("acl a.example, b.example {\n allow\n}"), "", "line 3: acl: minato ignores a comma after a zone"},
		{root("forward ::ffff:10.0.0.0/104 192.0.2.1"), "", "line 3: ::ffff:10.0.0.0/104: write a range of IPv4"},
		{"::fff8:0:0/93 {\n errors\n}", "", "line 1: ::fff8:0:0/93: write a range of IPv4"},
		{root("view lan {\n expr true\n}"), "", "cannot evaluate a view, so the server block . serves nobody"},
		{root("hosts custom.hosts"), "", "file custom.hosts is in none of the ConfigMaps"},
		{root("hosts { fallthrough }"), "", "CoreDNS takes it for an argument"},
		{root("hosts\nhosts"), "", "line 4: this server block already has a hosts"},
		{root("import extra"), "", "import extra has no effect"},
		{root("whoami"), "", `"whoami" is not supported`},
		{root("bufsize 512"), "", "bufsize 512 has no effect"},
		{root("log {\n class errors\n}"), "", `class "errors" is not success`},
		{root("template IN A {\n expr false\n}"), "", "this template answers nobody"},
		{root("template IN A {\n answer \"{{ .Question.Name }} A 192.0.2.1\"\n}"), "", "the field .Question"},
		{root("rewrite name suffix .a .b"), "", "`answer auto`"},
		{root("") + "a.example:5301 {\n errors\n}", "", "has no effect on port 5301"},
		{root("") + "tls://. {\n errors\n}", "", "only plain DNS is served"},
		{root("") + "cluster.local {\n kubernetes {\n noendpoints\n }\n}", "", "an earlier kubernetes has other options"},
		{". {\n errors\n}", "", "no kubernetes directive has cluster.local"},
		{root(""), "a.override", "a.override, line 1: this file has no effect"},
		{root("# see *.server"), "a.server", "a.server, line 1: the Corefile has no import for this file"},
		{strings.Repeat("a ", 200) + "{\n" + strings.Repeat("errors\n", 200) + "}", "", "the Corefile is too large"},
	} {
		config := &model.DNSConfig{Corefile: c.text}
		if c.file != "" {
			config.CustomFiles = map[string]string{c.file: "# empty"}
		}
		if got := Validate(config, host); len(got) != 1 || !strings.Contains(got[0].Text, c.want) {
			t.Errorf("%.80q: got %+v, want one problem with %q", c.text, got, c.want)
		}
	}
}

func TestCorednsCustomWorksWithoutACorefile(t *testing.T) {
	c := parse(t, "", map[string]string{"a.server": "corp.example {\n forward . 192.0.2.2\n}", "b.override": "log"})
	if f := c.Server.Forward; len(f) != 2 || f[0].ResolvConf == "" || f[1].ServerZone != "corp.example" ||
		c.Server.Steps[0].Name != "log" || c.Cluster.Pods != dns.PodsInsecure || len(c.Warnings)+len(c.Notes) > 0 {
		t.Errorf("got %+v", c)
	}
}

func TestStatusShowsDifferencesUntilTheyAreGone(t *testing.T) {
	var f fake
	note := ""
	a := &Applier{Env: host, Table: &f, Server: &f, Log: discard, ReportDifferences: func(text string) { note = text }}
	for _, c := range []struct{ text, want string }{
		{strings.Replace(kubeadm, "loop", "dnstap\nnsid", 1), `Corefile, line 20: directive "dnstap" is not supported, ` +
			"so it has no effect (and 1 more: see kubectl get events -n kube-system)"},
		{kubeadm, ""},
	} {
		next := model.EmptySnapshot().Edit(func(e *model.Editor) { e.SetDNS(&model.DNSConfig{Corefile: c.text}) })
		if err := a.Publish(t.Context(), next, nil); err != nil || note != c.want || a.Problem() != "" {
			t.Errorf("note %q, problem %q (%v), want the note %q", note, a.Problem(), err, c.want)
		}
	}
}
