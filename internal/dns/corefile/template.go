package corefile

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"text/template"

	mdns "github.com/miekg/dns"

	"minato/internal/dns"
	"minato/internal/dns/directive"
)

var templatePlugin = plugin{
	name:       "template",
	parse:      (*parser).parseTemplate,
	takesZones: true,
	doc: "all options except `ederror`, `expr` and `var`. Templates can use only `.Name`, `.Zone`, `.Class`, " +
		"`.Type`, `.Match`, `.Group` and `.Remote`",
}

// unsupportedFieldPattern matches the template fields that CoreDNS provides but minato does not.
var unsupportedFieldPattern = regexp.MustCompile(`\{\{(?:[^}]*[\s(|])?\.(Regex|Message|Question|Meta)\b`)

// parseTemplate parses "template CLASS TYPE [ZONES...]" and its options.
func (p *parser) parseTemplate(l *line) error {
	words := l.words[1:]
	if len(words) < 2 {
		return l.errorf("template needs a class and a type, which zones may follow")
	}
	if !strings.EqualFold(words[0], "IN") && !strings.EqualFold(words[0], "ANY") {
		p.warn(l, "template %s has no effect, because there are names of class IN only", words[0])
		return nil
	}

	zones, err := p.directiveZones(l, words[2:])
	if err != nil {
		return err
	}

	tmpl := Template{Type: words[1], Zones: zones}
	for _, option := range l.block {
		args := option.words[1:]
		if len(args) == 0 && option.words[0] != "fallthrough" && option.words[0] != "upstream" {
			return option.errorf("template: %s needs an argument", option.words[0])
		}
		if field := unsupportedFieldPattern.FindStringSubmatch(strings.Join(args, " ")); field != nil {
			p.warn(option, "template: the field .%s is not supported, so questions that match get SERVFAIL", field[1])
		}

		switch option.words[0] {
		case "upstream": // CoreDNS ignores it too
		case "expr", "var":
			p.warn(option, "minato cannot evaluate the %s of a template, so this template answers nobody", option.words[0])
			return nil
		case "match":
			tmpl.Match = append(tmpl.Match, args...)
		case "answer":
			tmpl.Answers = append(tmpl.Answers, args...)
		case "authority":
			tmpl.Authority = append(tmpl.Authority, args...)
		case "additional":
			tmpl.Additional = append(tmpl.Additional, args...)
		case "rcode":
			tmpl.Rcode = args[0]
		case "fallthrough":
			if tmpl.Fallthrough, err = option.fallthroughZones(); err != nil {
				return err
			}
		default:
			p.warn(option, "option %q of template is not supported, so it has no effect", option.words[0])
		}
	}

	templates := findOrAddPlugin(p, "template", new(Templates))
	*templates = append(*templates, tmpl)
	return l.checkCompiles(Templates{tmpl})
}

// Template generates replies from queries, like CoreDNS's template plugin.
type Template struct {
	Zones      []string // the zones that the template applies to; empty means all
	Type       string   // the query type; "ANY" matches all
	Match      []string // regular expressions, one of which must match the name; empty matches any name
	Answers    []string // records in zone file format, which may use the fields of templateData, such as {{ .Name }}
	Authority  []string
	Additional []string
	Rcode      string // empty means NOERROR
	// Fallthrough lists the zones in which a name that does not match goes to the next plugin. Outside them it gets
	// SERVFAIL, as in CoreDNS.
	Fallthrough []string
}

// compiledTemplate is a Template with its zones, regular expressions and record templates parsed.
type compiledTemplate struct {
	zones, fallthroughZones directive.Zones
	qtype                   uint16
	patterns                []*regexp.Regexp
	sections                [3][]*template.Template // answer, authority and additional
	rcode                   int
}

// templateData holds the parts of a query that a template can use. The field names are the same as in CoreDNS.
type templateData struct {
	Zone, Name, Class, Type, Remote string
	Match                           []string
	Group                           map[string]string
}

// Templates holds the template directives of a server block. The first one that matches a query answers it.
type Templates []Template

// Compile implements directive.Plugin.
func (templates Templates) Compile() (directive.Handler, error) {
	handle, err := compileRules(templates, Template.compile, answerFromTemplates)
	if err != nil {
		return nil, fmt.Errorf("template: %w", err)
	}
	return handle, nil
}

func (t Template) compile() (compiled *compiledTemplate, err error) {
	compiled = &compiledTemplate{}
	if compiled.zones, err = directive.ParseZones(t.Zones); err != nil {
		return nil, err
	}
	if len(compiled.zones) == 0 {
		compiled.zones = []string{"\x00"} // the root zone, in wire format
	}
	if compiled.fallthroughZones, err = directive.ParseZones(t.Fallthrough); err != nil {
		return nil, err
	}

	var ok bool
	if compiled.qtype, ok = mdns.StringToType[strings.ToUpper(t.Type)]; !ok {
		return nil, fmt.Errorf("%q is not a record type", t.Type)
	}

	if t.Rcode != "" {
		if compiled.rcode, err = parseRcode(t.Rcode); err != nil {
			return nil, err
		}
	}

	for _, m := range t.Match {
		r, err := regexp.Compile(m)
		if err != nil {
			return nil, err
		}
		compiled.patterns = append(compiled.patterns, r)
	}
	if len(compiled.patterns) == 0 {
		compiled.patterns = []*regexp.Regexp{regexp.MustCompile(".*")}
	}

	for i, texts := range [3][]string{t.Answers, t.Authority, t.Additional} {
		for _, text := range texts {
			parsed, err := template.New("").Funcs(template.FuncMap{"parseInt": strconv.ParseUint}).Parse(text)
			if err != nil {
				return nil, err
			}
			compiled.sections[i] = append(compiled.sections[i], parsed)
		}
	}
	return compiled, nil
}

// parseRcode parses a response code, given by name or number. The code must fit into the four bits of the message
// header.
func parseRcode(name string) (int, error) {
	code, ok := mdns.StringToRcode[strings.ToUpper(name)]
	if n, err := strconv.ParseUint(name, 10, 4); err == nil {
		code = int(n)
		ok = true
	}
	if !ok || code > 15 {
		return 0, fmt.Errorf("%q is not a response code", name)
	}
	return code, nil
}

// answerFromTemplates answers q from the first template that matches. It returns nil to pass q to the next plugin.
func answerFromTemplates(templates []*compiledTemplate, q *directive.Query) directive.Action {
	wire := q.Name.Wire()
	for _, t := range templates {
		matchesType := t.qtype == mdns.TypeANY || q.Type == mdns.TypeANY || t.qtype == q.Type
		if !t.zones.Contains(wire) || !matchesType {
			continue
		}

		name := q.Name.String()
		for _, pattern := range t.patterns {
			if groups := pattern.FindStringSubmatch(name); groups != nil {
				reply, err := t.renderReply(t.newData(q, pattern, groups))
				if err != nil {
					return &directive.Reply{Rcode: mdns.RcodeServerFailure, Err: err}
				}
				return reply
			}
		}

		// The query is in the template's zones, but no pattern matches. Answer SERVFAIL, unless fallthrough covers the name.
		if !t.fallthroughZones.Contains(wire) {
			return &directive.Reply{Rcode: mdns.RcodeServerFailure}
		}
	}
	return nil
}

// newData returns the template data for a query whose name matched pattern with the given groups.
func (t *compiledTemplate) newData(q *directive.Query, pattern *regexp.Regexp, groups []string) templateData {
	var apex dns.Name
	apex.Parse([]byte(t.zones.LongestMatch(q.Name.Wire())))
	data := templateData{
		Zone:   apex.String(),
		Name:   q.Name.String(),
		Class:  "IN",
		Type:   mdns.Type(q.Type).String(),
		Remote: q.Client.String(),
		Match:  groups,
		Group:  map[string]string{},
	}
	if q.Type == mdns.TypeANY {
		data.Type = mdns.Type(t.qtype).String()
	}

	// A group is available by its number, and also by its name if it has one.
	for i, g := range groups {
		data.Group[strconv.Itoa(i)] = g
		if name := pattern.SubexpNames()[i]; name != "" {
			data.Group[name] = g
		}
	}
	return data
}

// renderReply executes the record templates with data, and parses their output into a reply.
func (t *compiledTemplate) renderReply(data templateData) (*directive.Reply, error) {
	reply := &directive.Reply{Rcode: t.rcode}
	for i, section := range []*[]mdns.RR{&reply.Answer, &reply.Ns, &reply.Extra} {
		for _, text := range t.sections[i] {
			var s strings.Builder
			if err := text.Execute(&s, data); err != nil {
				return nil, err
			}

			// Do not use mdns.NewRR: it follows $INCLUDE, and so could read files on this host.
			records := mdns.NewZoneParser(strings.NewReader(s.String()+"\n"), ".", "")
			records.SetDefaultTTL(3600)
			rr, _ := records.Next()
			if err := records.Err(); err != nil {
				return nil, fmt.Errorf("%q is not a record: %w", s.String(), err)
			}
			if rr == nil {
				return nil, fmt.Errorf("%q is not a record", s.String())
			}
			*section = append(*section, rr)
		}
	}
	return reply, nil
}
