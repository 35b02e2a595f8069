package nginxconf

import (
	"fmt"
	"strings"
	"testing"
)

func show(all []Directive) (text string) {
	for _, d := range all {
		if text += fmt.Sprintf("%s%q", d.Name, d.Args); d.HasBlock {
			text += "{" + show(d.Block) + d.Lua + "}"
		}
	}
	return text
}

func TestParse(t *testing.T) {
	for text, want := range map[string]string{
		"":                                    "",
		"a b # c;\n d;; e;":                   `a["b" "d"]e[]`,
		`a "b;\"{" 'c\'' "d\\" e#f \.g\n;`:    `a["b;\"{" "c'" "d\\" "e#f" "\\.g\n"]`,
		"a ${b}c${d};":                        `a["${b}c${d}"]`,
		`if ($a = "b"){c;}`:                   `if["($a" "=" "b" ")"]{c[]}`,
		"location ~ a {\r\n b;\r\n}":          `location["~" "a"]{b[]}`,
		"include /etc/passwd;":                `include["/etc/passwd"]`,
		"upstream a { server b:80; }":         `upstream["a"]{server["b:80"]}`,
		`a_by_lua_block { say("{}") } b;`:     `a_by_lua_block[]{say("{}")}b[]`,
		"a_by_lua_block { x = {} -- it's\n }": "a_by_lua_block[]{x = {} -- it's}",
	} {
		if all, err := Parse(text); err != nil || show(all) != want {
			t.Errorf("%q: %s, %v; want %s", text, show(all), err, want)
		}
	}
}

// TestTextWithTwoReadingsIsRefused has text that nginx refuses, or that gonginx reads otherwise.
func TestTextWithTwoReadingsIsRefused(t *testing.T) {
	for _, text := range []string{
		"a", "a {", `a "b;`, "a; } deny all;", "{ a; }", "a `b; deny all; c`;", `a "b"c;`, `a b\; c;`, `a b\ c;`,
		"a; # b\rc;", "a { b c} d; }", `a \${b};`, "a ${b; deny all; c};", "a;\x00 deny all;", "a \xff;", "location {}",
		`a_by_lua_block { x = "{" } deny all; b_by_lua_block { y = "}" }`, "a_by_lua_block { x = [[ } deny all;",
		"a_by_lua_block { -- } b;", "a_by_lua_block { x = #y } deny all;\n}",
		strings.Repeat("a {", maxDepth+1) + strings.Repeat("}", maxDepth+1), strings.Repeat("a{", 100_000),
		strings.Repeat("a;", maxSize),
	} {
		if all, err := Parse(text); err == nil {
			t.Errorf("%.70q is read as %.70s", text, show(all))
		}
	}
}

func TestAnEscapedBackslashCountsAsTwoColumns(t *testing.T) {
	for _, text := range []string{`a bbbb "c"d;`, `a \\\\ "c"d;`} {
		if _, err := Parse(text); err == nil || !strings.HasSuffix(err.Error(), "line 1, column 11") {
			t.Errorf("%s: got %v, want column 11", text, err)
		}
	}
}

// FuzzParse: what is accepted reads the same when it is written again with quotes.
func FuzzParse(f *testing.F) {
	f.Add(`a "b\"" ${c}; if ($d = 'e') { f; } # g`)
	f.Add("upstream a { server b weight=1; } include c; http { server { d; } }")
	quote := strings.NewReplacer(`\`, `\\`, `"`, `\"`)
	f.Fuzz(func(t *testing.T, text string) {
		all, _ := Parse(text)
		for _, d := range all {
			again := "x"
			for _, argument := range d.Args {
				again += ` "` + quote.Replace(argument) + `"`
			}
			if got, err := Parse(again + ";"); err != nil || show(got) != fmt.Sprintf("x%q", d.Args) {
				t.Errorf("%q: %s, %v", again, show(got), err)
			}
		}
	})
}
