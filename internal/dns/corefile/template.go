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

// unsupportedFieldPattern finds the fields of CoreDNS's templates that minato does not have.
var unsupportedFieldPattern = regexp.MustCompile(`\{\{(?:[^}]*[\s(|])?\.(Regex|Message|Question|Meta)\b`)

// parseTemplate reads how answers are made from questions.
func (r *parser) parseTemplate(l *line) error {
	words := l.words[1:]
	if len(words) < 2 {
		return l.errorf("template needs a class and a type, which zones may follow")
	}
	if !strings.EqualFold(words[0], "IN") && !strings.EqualFold(words[0], "ANY") {
		r.warn(l, "template %s has no effect, because there are names of class IN only", words[0])
		return nil
	}

	zones, err := r.directiveZones(l, words[2:])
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
			r.warn(option, "template: the field .%s is not supported, so questions that match get SERVFAIL", field[1])
		}

		switch option.words[0] {
		case "upstream": // CoreDNS ignores it too
		case "expr", "var":
			r.warn(option, "minato cannot evaluate the %s of a template, so this template answers nobody", option.words[0])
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
			r.warn(option, "option %q of template is not supported, so it has no effect", option.words[0])
		}
	}

	templates := pluginConfig(r, "template", new(Templates))
	*templates = append(*templates, tmpl)
	return l.checkCompiles(Templates{tmpl})
}

// Template makes replies from questions, as CoreDNS's plugin template does.
type Template struct {
	Zones      []string // only names in these count; empty: all
	Type       string   // of questions; "ANY": all
	Match      []string // expressions, of which the name must match one; empty: any name
	Answers    []string // records in the form of a zone file, with {{ .Name }} and the other fields of templateData
	Authority  []string
	Additional []string
	Rcode      string // "": NOERROR
	// In these zones, a name without a match goes to the next plugin. Outside them it gets SERVFAIL, as in CoreDNS.
	Fallthrough []string
}

// compiledTemplate is a compiled Template.
type compiledTemplate struct {
	zones, fallthroughZones directive.Zones
	qtype                   uint16
	patterns                []*regexp.Regexp
	sections                [3][]*template.Template
	rcode                   int
}

// templateData has the parts of a question that a template can use. The names are those of CoreDNS.
type templateData struct {
	Zone, Name, Class, Type, Remote string
	Match                           []string
	Group                           map[string]string
}

// Templates are those of a server block. The first one that matches answers.
type Templates []Template

// Compile is for directive.Plugin.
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
		compiled.zones = []string{"\x00"}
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

// parseRcode reads the name or number of a response code that fits into the header of a message.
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

// answerFromTemplates answers from the first template that matches. It returns nil if the name must be looked up elsewhere.
func answerFromTemplates(templates []*compiledTemplate, q *directive.Query) directive.Action {
	wire := q.Name.Wire()
	for _, t := range templates {
		if !t.zones.Contains(wire) || (t.qtype != mdns.TypeANY && q.Type != mdns.TypeANY && t.qtype != q.Type) {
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

		if !t.fallthroughZones.Contains(wire) {
			return &directive.Reply{Rcode: mdns.RcodeServerFailure}
		}
	}
	return nil
}

// newData is what the texts of the template can use, after match m.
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

	for i, g := range groups {
		data.Group[strconv.Itoa(i)] = g
		if name := pattern.SubexpNames()[i]; name != "" {
			data.Group[name] = g
		}
	}
	return data
}

// renderReply makes the records of a reply.
func (t *compiledTemplate) renderReply(data templateData) (*directive.Reply, error) {
	reply := &directive.Reply{Rcode: t.rcode}
	for i, section := range []*[]mdns.RR{&reply.Answer, &reply.Ns, &reply.Extra} {
		for _, text := range t.sections[i] {
			var s strings.Builder
			if err := text.Execute(&s, data); err != nil {
				return nil, err
			}

			// mdns.NewRR would follow $INCLUDE, and so read the files of this machine.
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
