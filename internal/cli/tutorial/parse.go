package tutorial

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/rogpeppe/go-internal/txtar"
)

// Parse parses a lesson from a txtar archive. The archive's comment has one "key: value" setting per line. Each file in
// the archive is a step, named by its ID.
func Parse(name string, text []byte) (Lesson, error) {
	l := Lesson{Name: name, MinNodes: 1}
	archive := txtar.Parse(text)
	for line := range strings.Lines(string(archive.Comment)) {
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}

		key, value, ok := strings.Cut(line, ": ")
		if !ok {
			return l, fmt.Errorf("invalid line %q; write `key: value`", line)
		}
		if err := l.setField(key, value); err != nil {
			return l, fmt.Errorf("%s: %w", key, err)
		}
	}

	if l.Title == "" || l.Summary == "" || l.Minutes == 0 || len(archive.Files) == 0 {
		return l, errors.New("title, teaches, minutes or steps are missing")
	}

	for _, f := range archive.Files {
		s, err := parseStep(f.Name, string(f.Data))
		if err != nil {
			return l, fmt.Errorf("step %s: %w", f.Name, err)
		}
		l.Steps = append(l.Steps, s)
	}
	return l, nil
}

// setField applies one "key: value" line from the lesson's header.
func (l *Lesson) setField(key, value string) (err error) {
	switch key {
	case "title":
		l.Title = value
	case "teaches":
		l.Summary = value
	case "minutes":
		l.Minutes, err = strconv.Atoi(value)
	case "nodes":
		l.MinNodes, err = strconv.Atoi(value)
	case "programs":
		l.RequiredBinaries = strings.Fields(value)
	case "images":
		l.Images = strings.Fields(value)
	case "examples":
		words := strings.Fields(value)
		l.ExampleDir = words[0]
		l.Files = words[1:]
	case "adapt":
		words := strings.Fields(value)
		if len(words) != 2 {
			return errors.New("write OLD NEW")
		}
		l.Replacements = append(l.Replacements, Replacement{Old: words[0], New: words[1]})
	case "value":
		name, command, ok := strings.Cut(value, " $ ")
		if !ok {
			return errors.New("write NAME $ COMMAND")
		}
		l.Placeholders = append(l.Placeholders, Placeholder{Name: name, Command: command})
	case "clean":
		l.CleanupCommands = append(l.CleanupCommands, value)
	default:
		return errors.New("unknown key")
	}
	return err
}

// parseStep parses one step. The marker at the start of a line gives its meaning:
//
//	# TITLE
//	$ COMMAND   or $! for a command that is expected to fail
//	> MORE      continues the previous command
//	? CHECK     see ParseCheck
//	! HINT      shown if the previous check fails
//
// Other lines belong to the introduction before the first command, and to the outcome after it.
func parseStep(id, text string) (Step, error) {
	s := Step{ID: id}
	var intro, outcome []string
	for line := range strings.SplitSeq(strings.TrimRight(text, "\n"), "\n") {
		marker, rest, _ := strings.Cut(line, " ")
		switch {
		case marker == "#" && s.Title == "":
			s.Title = rest
		case marker == "$" || marker == "$!":
			s.Commands = append(s.Commands, Command{Line: rest, ExpectFailure: marker == "$!"})
		case marker == ">" && len(s.Commands) > 0 && len(s.Expectations) == 0:
			s.Commands[len(s.Commands)-1].Line += "\n" + rest
		case marker == "?":
			if _, err := ParseCheck(rest); err != nil {
				return s, err
			}
			s.Expectations = append(s.Expectations, Expectation{Line: rest})
		case marker == "!" && len(s.Expectations) > 0:
			hint := &s.Expectations[len(s.Expectations)-1].Hint
			*hint = strings.TrimPrefix(*hint+"\n"+rest, "\n")
		case len(s.Commands) == 0:
			intro = append(intro, line)
		default:
			outcome = append(outcome, line)
		}
	}

	s.Intro = strings.Trim(strings.Join(intro, "\n"), "\n")
	s.Outcome = strings.Trim(strings.Join(outcome, "\n"), "\n")
	if s.Title == "" || s.Intro == "" || len(s.Commands) == 0 {
		return s, errors.New("a title, an introduction or a command is missing")
	}
	return s, nil
}
