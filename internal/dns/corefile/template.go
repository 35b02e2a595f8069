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
	read:       (*reader).template,
	takesZones: true,
	doc: "all options except `ederror`, `expr` and `var`. Templates can use only `.Name`, `.Zone`, `.Class`, " +
		"`.Type`, `.Match`, `.Group` and `.Remote`",
}

// unknownField finds the fields of CoreDNS's templates that minato does not have.
var unknownField = regexp.MustCompile(`\{\{(?:[^}]*[\s(|])?\.(Regex|Message|Question|Meta)\b`)

// template reads how answers are made from questions.
func (r *reader) template(l *line) error {
	w := l.words[1:]
	if len(w) < 2 {
		return l.errorf("template needs a class and a type, which zones may follow")
	}
	if !strings.EqualFold(w[0], "IN") && !strings.EqualFold(w[0], "ANY") {
		r.warn(l, "template %s has no effect, because there are names of class IN only", w[0])
		return nil
	}

	zones, err := r.origins(l, w[2:])
	if err != nil {
		return err
	}

	t := Template{Type: w[1], Zones: zones}
	for _, s := range l.block {
		args := s.words[1:]
		if len(args) == 0 && s.words[0] != "fallthrough" && s.words[0] != "upstream" {
			return s.errorf("template: %s needs an argument", s.words[0])
		}
		if field := unknownField.FindStringSubmatch(strings.Join(args, " ")); field != nil {
			r.warn(s, "template: the field .%s is not supported, so questions that match get SERVFAIL", field[1])
		}

		switch s.words[0] {
		case "upstream": // CoreDNS ignores it too
		case "expr", "var":
			r.warn(s, "minato cannot evaluate the %s of a template, so this template answers nobody", s.words[0])
			return nil
		case "match":
			t.Match = append(t.Match, args...)
		case "answer":
			t.Answers = append(t.Answers, args...)
		case "authority":
			t.Authority = append(t.Authority, args...)
		case "additional":
			t.Additional = append(t.Additional, args...)
		case "rcode":
			t.Rcode = args[0]
		case "fallthrough":
			if t.Fallthrough, err = s.fallthroughZones(); err != nil {
				return err
			}
		default:
			r.warn(s, "option %q of template is not supported, so it has no effect", s.words[0])
		}
	}

	all := configOf(r, "template", new(Templates))
	*all = append(*all, t)
	return l.check(Templates{t})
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

// answerTemplate is a compiled Template.
type answerTemplate struct {
	zones, through directive.Zones
	qtype          uint16
	match          []*regexp.Regexp
	sections       [3][]*template.Template
	rcode          int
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
	handle, err := compileRules(templates, Template.compile, fromTemplates)
	if err != nil {
		return nil, fmt.Errorf("template: %w", err)
	}
	return handle, nil
}

func (t Template) compile() (out *answerTemplate, err error) {
	out = &answerTemplate{}
	if out.zones, err = directive.ParseZones(t.Zones); err != nil {
		return nil, err
	}
	if len(out.zones) == 0 {
		out.zones = []string{"\x00"}
	}
	if out.through, err = directive.ParseZones(t.Fallthrough); err != nil {
		return nil, err
	}

	var ok bool
	if out.qtype, ok = mdns.StringToType[strings.ToUpper(t.Type)]; !ok {
		return nil, fmt.Errorf("%q is not a record type", t.Type)
	}

	if t.Rcode != "" {
		if out.rcode, err = responseCode(t.Rcode); err != nil {
			return nil, err
		}
	}

	for _, m := range t.Match {
		r, err := regexp.Compile(m)
		if err != nil {
			return nil, err
		}
		out.match = append(out.match, r)
	}

	if len(out.match) == 0 {
		out.match = []*regexp.Regexp{regexp.MustCompile(".*")}
	}

	for i, texts := range [3][]string{t.Answers, t.Authority, t.Additional} {
		for _, text := range texts {
			parsed, err := template.New("").Funcs(template.FuncMap{"parseInt": strconv.ParseUint}).Parse(text)
			if err != nil {
				return nil, err
			}
			out.sections[i] = append(out.sections[i], parsed)
		}
	}
	return out, nil
}

// responseCode reads the name or number of a response code that fits into the header of a message.
func responseCode(name string) (int, error) {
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

// fromTemplates answers from the first template that matches. It returns nil if the name must be looked up elsewhere.
func fromTemplates(all []*answerTemplate, q *directive.Query) directive.Action {
	wire := q.Name.Wire()
	for _, t := range all {
		if !t.zones.Contains(wire) || (t.qtype != mdns.TypeANY && q.Type != mdns.TypeANY && t.qtype != q.Type) {
			continue
		}

		name := q.Name.String()
		for _, m := range t.match {
			if groups := m.FindStringSubmatch(name); groups != nil {
				reply, err := t.execute(t.data(q, m, groups))
				if err != nil {
					return &directive.Reply{Rcode: mdns.RcodeServerFailure, Err: err}
				}
				return reply
			}
		}

		if !t.through.Contains(wire) {
			return &directive.Reply{Rcode: mdns.RcodeServerFailure}
		}
	}
	return nil
}

// data is what the texts of the template can use, after match m.
func (t *answerTemplate) data(q *directive.Query, m *regexp.Regexp, groups []string) templateData {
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
		if name := m.SubexpNames()[i]; name != "" {
			data.Group[name] = g
		}
	}
	return data
}

// execute makes the records of a reply.
func (t *answerTemplate) execute(data templateData) (*directive.Reply, error) {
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
