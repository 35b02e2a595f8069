package podconfig

import (
	"regexp"
	"strings"
)

var (
	option = regexp.MustCompile(`[,;&][\w.-]+=`) // after a host, as in redis://db,password=a@b
	// keyOrFlag matches a name before its value, but not the user in user:password.
	keyOrFlag = regexp.MustCompile(`\B-[\w.-]+\s|[\w.-]+(?:["']?\s*=|["']\s*:|:\s)`)
	// userEnd matches a colon at which a password may start.
	userEnd = regexp.MustCompile(`:\S`)
	// passwordEnd matches a line that may start with the rest of a password.
	passwordEnd = regexp.MustCompile(`^\s*[^\s:="']*@`)
	wrappedWord = regexp.MustCompile(`[^\s,;"']\\\r?\n`)
)

// withoutComment returns the text of the current line. open says that this text may end within a password, because
// the rest of it looks like a comment or is in the next line.
func (s *scanner) withoutComment(line string) (text string, open bool) {
	text, _, _ = strings.Cut(line, " # ")
	if s.Kind == KindFile {
		text, _, _ = strings.Cut(text, " ; ")
	}
	hasUser := userEnd.MatchString(text)
	s.wrapped = (s.wrapped || hasUser) && strings.Contains(text, `\`) && wrappedWord.MatchString(text)
	return text, s.wrapped ||
		(hasUser && (strings.Contains(line[len(text):], "@") || passwordEnd.MatchString(s.Text[s.start+len(line):])))
}

// skipCredentials reads a line up to its last @, and returns the offset at which addresses may follow. The @ either
// ends a password, as in user:password@tcp(db:3306), or is a part of one, as in Server=db;Password=a@b.
func (s *scanner) skipCredentials(line string, from, last int, assigned bool) int {
	before := line[from:last]
	for _, at := range keyOrFlag.FindAllStringIndex(before, -1) {
		if key := before[at[0]:at[1]]; roleOf(key) == secret {
			if !userEnd.MatchString(before[:at[1]]) {
				s.words(line[:from+at[0]], from, assigned)
			}
			s.key = key
			return last + indexOrEnd(line[last:], " \t")
		}
	}

	if fields := strings.Fields(before); len(fields) > 0 && s.key == s.heading {
		s.key = word.FindString(fields[0])
	}
	if strings.HasPrefix(line[last:], "@tcp(") && s.role() != secret {
		s.key = "address"
		return last + len("@tcp(")
	}
	return last + 1
}
