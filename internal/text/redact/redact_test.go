package redact_test

import (
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/url"
	"regexp"
	"strings"
	"testing"

	"minato/internal/text/redact"
)

func TestURL(t *testing.T) {
	const sha = "0123456789abcdef0123456789abcdef01234567"
	for address, want := range map[string]string{
		"https://ci:hush@git.example/a//b?ref=v1":       "https://***@git.example/a//b?ref=v1",
		"https://hush@git.example":                      "https://***@git.example",
		"https://ci:12/hush@git.example/a":              "https://***@git.example/a",
		"https://ci:hush@[2001:db8::1]:8443/a":          "https://***@[2001:db8::1]:8443/a",
		"https://ci:hush@{{ .Values.host }}/a":          "https://***@{{ .Values.host }}/a",
		"http://ci:hush@web/?to=a@hush":                 "http://***@web/?to=***",
		"ci:hush@git.example:org/a.git":                 "***@git.example:org/a.git",
		"gateway/edge=http://ci:hush@web/":              "gateway/edge=http://***@web/",
		"https://a.example/?v=1&sig=hush&b=2":           "https://a.example/?v=1&sig=***",
		"https://a.example/#access_token=hush":          "https://a.example/#access_token=***",
		"https://a.example/?" + sha:                     "https://a.example/?***",
		"https://a.example/?t=" + sha:                   "https://a.example/?t=***",
		"https://a.example/?rd=%2F%3Ftoken%3Dhush":      "https://a.example/?rd=***",
		"https://a.example/?rd=https://ci:hush@b.test/": "https://a.example/?rd=***",
		"https://a.example/to/https://ci:hush@b.test/":  "https://a.example/to/https://***@b.test/",
	} {
		if got := redact.URL(address); got != want {
			t.Errorf("%s gives %s, want %s", address, got, want)
		}
	}

	for _, harmless := range []string{"", "web:80", "../base", "/@alice", "git@github.com:org/a.git", "ssh://git@github.com/a",
		"https://git.example/a?ref=" + sha, "https://cdn.example/chart@1.2/a.yaml", "http://web:8080/@alice",
		"oci://a.example/chart@sha256:" + sha, "http://web/?page=2&design=dark&auth=false", "https://${host}${request_uri}"} {
		if got := redact.URL(harmless); got != harmless {
			t.Errorf("%s gives %s", harmless, got)
		}
	}
}

func TestURLHidesAnyPasswordAndKeepsTheHost(t *testing.T) {
	const characters = "@:/?#&=;%\"' \n\\$[]"
	random := rand.New(rand.NewPCG(1, 2))
	for range 5000 {
		secret := ""
		for range 1 + random.IntN(5) {
			secret += []string{"", "zq"}[random.IntN(2)] + string(characters[random.IntN(len(characters))]) + "zq"
		}

		for _, form := range []string{"https://ci:%s@git.example/a", "ci:%s@git.example:a", "https://git.example?key=%s",
			"https://ci:%s@git.example:8443/a?key=%[1]s"} {
			address := fmt.Sprintf(form, secret)
			got := redact.URL(address)
			if strings.Contains(got, "zq") || !strings.Contains(got, "git.example") || redact.URL(got) != got {
				t.Fatalf("%q gives %q", address, got)
			}
		}
	}
}

func TestText(t *testing.T) {
	_, unparsed := url.Parse("https://ci:h u\"sh@git.example/a") //lint:ignore SA1007 the error is the input
	for message, want := range map[string]string{
		unparsed.Error(): `parse "https://***@git.example/a": net/url: invalid userinfo`,
		"see (https://a.example/?token=hush), or https://ci:hush@b.example.": "see (https://a.example/?token=***), or " +
			"https://***@b.example.",
		"no rule matches GET /a?api_key=hush; add one":  "no rule matches GET /a?api_key=***; add one",
		"did you mean http://web/? ask ops@example.com": "did you mean http://web/? ask ops@example.com",
		`path "^/a/(?i)b?$" of image a:1@sha256:0`:      `path "^/a/(?i)b?$" of image a:1@sha256:0`,
	} {
		if got := redact.Text(message); got != want {
			t.Errorf("%s\ngives %s\nwant  %s", message, got, want)
		}
	}
}

func TestValue(t *testing.T) {
	for _, c := range []struct{ name, value, want string }{
		{"version", "v2", "v2"},
		{"end-user", "alice", "alice"},
		{"content-type", "application/grpc-web+proto", "application/grpc-web+proto"},
		{"session_canary", "always", "always"},
		{"Cookie", "group=beta", "group=beta"},
		{"Cookie", "group=beta; sid=hush", "group=beta; sid=***"},
		{"Cookie", ".*hush.*", "***"},
		{"Cookie", "remember_me=hush", "remember_me=***"},
		{"Cookie", "group=beta; uid=Hush64; a=b", "group=beta; uid=***"},
		{"Cookie", "hush; a=b", "***"},
		{"Cookie", "a=b;aHVzaA==; c=d", "a=b;***"},
		{"Cookie", "^(.*?;)?(canary=always)(;.*)?$", "^(.*?;)?(canary=always)(;.*)?$"},
		{"X-API-Key", "hush", "***"},
		{"Authorization", "a=hush", "***"},
		{"x-upstream", "Bearer hush", "***"},
		{"x-tenant", "123e4567-e89b-12d3-a456-426614174000", "***"},
		{"referer", "https://ci:hush@a.example/", "https://***@a.example/"},
	} {
		if got := redact.Value(c.name, c.value); got != c.want {
			t.Errorf("%s: %s gives %s, want %s", c.name, c.value, got, c.want)
		}
	}
}

func TestEverydayValuesAreShown(t *testing.T) {
	for pair := range strings.FieldsSeq(`x-model=claude-3-5-sonnet-20241022 x-model=gpt-4o-mini-2024-07-18
		x-model=meta-llama/Llama-2-7b-chat-hf-instruct x-tenant=customer-eu-central-1 X-Country-Code=JP
		X-Bypass-Cache=1 X-Author=bob keyword=shoes`) {
		name, value, _ := strings.Cut(pair, "=")
		if got := redact.Value(name, value); got != value {
			t.Errorf("the header %s gives %s", pair, got)
		}
		if got := redact.URL("/?" + pair); got != "/?"+pair {
			t.Errorf("the query %s gives %s", pair, got)
		}
	}
}

func TestTokensThatResembleEverydayValuesAreHidden(t *testing.T) {
	for pair := range strings.FieldsSeq(`code=hush apikey=hush X-Author-Token=hush authorization=hush X-WAF-Bypass=hush
		x-access-code=hush a=12345678-1234-1234-1234-abcdefabcdef a=sk-ant-not-a-real-one-123 a=xoxb-1234-5678-not-real
		a=abcd-1234-wxyz-5678-hush a=aHVzaC1o-dXNo_LWh1c2g0 a=live-eu-9f86d081884c7d65 X-Cache-Bypass=hush
		X-Origin-Verify=hush a=my-super-secret-value-2024 a=cdn-48213977-90125534-77310268`) {
		name, value, _ := strings.Cut(pair, "=")
		if got := redact.Value(name, value); got != redact.Mask {
			t.Errorf("the header %s gives %s", pair, got)
		}
		if got := redact.URL("/?" + pair); got != "/?"+name+"="+redact.Mask {
			t.Errorf("the query %s gives %s", pair, got)
		}
	}
}

func TestParseErrorKeepsTheCause(t *testing.T) {
	pattern := "(hu`sh"
	_, err := regexp.Compile(pattern) //lint:ignore SA1000 the error is the input
	if got, want := redact.ParseError(err), "error parsing regexp: missing closing )"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestLogAttr(t *testing.T) {
	const address = "https://ci:hush@a.example/?token=hush"
	parsed, err := url.Parse(address)
	if err != nil {
		t.Fatal(err)
	}

	var out strings.Builder
	log := slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{ReplaceAttr: redact.LogAttr}))
	log.With("server", address).Warn("get "+address, "url", parsed, "error", errors.New(address), "tries", 3)
	if got := out.String(); strings.Contains(got, "hush") || strings.Count(got, "a.example") != 4 {
		t.Error(got)
	}
}
