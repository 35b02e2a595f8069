package table

import (
	"net/url"
	"reflect"
	"regexp"
	"strings"
	"testing"
)

func TestAmbiguousPathsAreRefused(t *testing.T) {
	for _, path := range []string{
		"/..%5C..%5Csecret", "/a%5C.", "/a/..%0D/b", "/a/.%09./b", "/a/%0A../b", "/a%5C..;x/b", "/a/%252e%252e%5Cb", "/a\rb",
		"/a%01b%01c%01d%01e%01f", "/a%00b", "/a/..%2fb", "/a%2F..", "/a%2f%2e%2e%2fb", "/a%2f.;x/b", "/..", "/a/../../b",
		"/%2e%2e", "/a/%2e%2e/%2E./b", "/a/..;/b", "/a/.;x=1/b", "/a/%2e%2e;/b",
		"a", "*", "/%zz", "/%", "/a\\b", "/a\x00b",
	} {
		if p, err := ParsePath(path); err == nil {
			t.Errorf("%q is taken for %+v", path, p)
		}
	}
}

func TestMatchedAndForwardedPaths(t *testing.T) {
	for _, c := range []struct{ in, decoded, escaped string }{
		{"/", "/", "/"},
		{"/a/b", "/a/b", "/a/b"},
		{"/a/", "/a/", "/a/"},
		{"/a//b", "/a/b", "/a//b"},
		{"/a///b//", "/a/b/", "/a///b//"},
		{"//", "/", "/"},
		{"//a//b", "/a/b", "/a//b"},
		{"/a/..//b", "/b", "/b"},
		{"/a/b//../c", "/a/c", "/a/c"},
		{"/a//b/../c", "/a/c", "/a//c"},
		{"/a/./b/.", "/a/b/", "/a/b/"},
		{"/a/b/..", "/a/", "/a/"},
		{"/a/b/../", "/a/", "/a/"},
		{"/a/%2e%2E/b", "/b", "/b"},
		{"/a%20b/%41", "/a b/A", "/a%20b/%41"},
		{"/a;v=1/b", "/a;v=1/b", "/a;v=1/b"},
		{"/.well-known/x", "/.well-known/x", "/.well-known/x"},
		{"/...", "/...", "/..."},
		{"/%3F%23", "/?#", "/%3F%23"},
		{"/a%5cb/Icon%0d%7f", "/a%5Cb/Icon%0D%7F", "/a%5cb/Icon%0d%7f"},
		{"/a%2fb", "/a%2Fb", "/a%2fb"},
		{"/a%252Fb", "/a%252Fb", "/a%252Fb"}, // another path than the one before
		{"/api/queues/%2F/q%2F", "/api/queues/%2F/q%2F", "/api/queues/%2F/q%2F"},
	} {
		p, err := ParsePath(c.in)
		if err != nil || p.Normalized != c.decoded || p.Escaped != c.escaped {
			t.Errorf("%s: %+v %v, want %s and %s", c.in, p, err, c.decoded, c.escaped)
		}
	}
}

func FuzzParsePath(f *testing.F) {
	for _, s := range []string{"/", "/a/../b", "/a%2eb//c/.", "/a/..//b//", "/%2e%2e", "/a/..;x", "/a%5Cb.%0D", "/%250D"} {
		f.Add(s)
	}
	controls := regexp.MustCompile("[[:cntrl:]]")
	f.Fuzz(func(t *testing.T, s string) {
		p, err := ParsePath(s)
		if err != nil {
			return
		}
		again, err := ParsePath(p.Escaped)
		if err != nil || !reflect.DeepEqual(again, p) {
			t.Errorf("%q is %+v, which is %+v %v", s, p, again, err)
		}
		if !strings.HasPrefix(p.Normalized, "/") || strings.Contains(p.Normalized, "//") ||
			strings.Contains(p.Normalized+"/", "/../") ||
			strings.Contains(p.Normalized+"/", "/./") {
			t.Errorf("%q is %q", s, p.Normalized)
		}
		if u, err := url.PathUnescape(p.Escaped); err != nil || strings.Contains("/"+u+"/", "/../") {
			t.Errorf("%q is %q for a backend that decodes it, %v", s, u, err)
		}
		used := p.Normalized + p.Escaped
		if !p.HasUnsafeEscapes {
			used += strings.Join(p.Alternatives, "")
		}
		if controls.MatchString(used) || strings.Contains(used, `\`) {
			t.Errorf("%q has lost an escape in %q", s, used)
		}
		decoded, _ := url.PathUnescape(p.Escaped)
		for _, instead := range []string{"", "/"} {
			read := strings.ReplaceAll(controls.ReplaceAllString(decoded, instead), `\`, "/")
			if strings.Contains(read+"/", "/../") {
				t.Errorf("%q is %q for some backends", s, read)
			}
		}
		if strings.HasPrefix(p.Escaped, "//") ||
			strings.Count(p.Normalized, "/") != strings.Count(mergeSlashes(p.Escaped), "/") {
			t.Errorf("%q has other elements in %q than in %q", s, p.Normalized, p.Escaped)
		}
	})
}
