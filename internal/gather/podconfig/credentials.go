package podconfig

import (
	"regexp"
	"strings"
)

var (
	urlOptionRE = regexp.MustCompile(`[,;&][\w.-]+=`) // after a host, as in redis://db,password=a@b
	// keyOrFlagRE matches a name before its value, but not the user in user:password.
	keyOrFlagRE = regexp.MustCompile(`\B-[\w.-]+\s|[\w.-]+(?:["']?\s*=|["']\s*:|:\s)`)
	// passwordStartRE matches a colon at which a password may start.
	passwordStartRE = regexp.MustCompile(`:\S`)
	// passwordEndRE matches a line that may start with the rest of a password.
	passwordEndRE = regexp.MustCompile(`^\s*[^\s:="']*@`)
	wrappedWordRE = regexp.MustCompile(`[^\s,;"']\\\r?\n`)
)

// stripComment returns the text of the current line. open says that this text may end within a password, because
// the rest of it looks like a comment or is in the next line.
func (s *scanner) stripComment(line string) (text string, open bool) {
	text, _, _ = strings.Cut(line, " # ")
	if s.Kind == KindFile {
		text, _, _ = strings.Cut(text, " ; ")
	}
	hasUser := passwordStartRE.MatchString(text)
	s.wordContinues = (s.wordContinues || hasUser) && strings.Contains(text, `\`) && wrappedWordRE.MatchString(text)
	return text, s.wordContinues ||
		(hasUser && (strings.Contains(line[len(text):], "@") || passwordEndRE.MatchString(s.Text[s.lineOffset+len(line):])))
}

// skipCredentials reads a line up to its last @, and returns the offset at which addresses may follow. The @ either
// ends a password, as in user:password@tcp(db:3306), or is a part of one, as in Server=db;Password=a@b.
func (s *scanner) skipCredentials(line string, from, last int, assigned bool) int {
	before := line[from:last]
	for _, at := range keyOrFlagRE.FindAllStringIndex(before, -1) {
		if key := before[at[0]:at[1]]; classifyKey(key) == roleSecret {
			if !passwordStartRE.MatchString(before[:at[1]]) {
				s.scanWords(line[:from+at[0]], from, assigned)
			}
			s.key = key
			return last + indexOrEnd(line[last:], " \t")
		}
	}

	if fields := strings.Fields(before); len(fields) > 0 && s.key == s.parentKey {
		s.key = wordRE.FindString(fields[0])
	}
	if strings.HasPrefix(line[last:], "@tcp(") && s.currentRole() != roleSecret {
		s.key = "address"
		return last + len("@tcp(")
	}
	return last + 1
}
