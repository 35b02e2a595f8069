package podconfig

import (
	"regexp"
	"strings"
)

var (
	// urlOptionRE matches an option after a host, as in redis://db,password=a@b.
	urlOptionRE = regexp.MustCompile(`[,;&][\w.-]+=`)
	// keyOrFlagRE matches a name before its value, but not the user in user:password.
	keyOrFlagRE = regexp.MustCompile(`\B-[\w.-]+\s|[\w.-]+(?:["']?\s*=|["']\s*:|:\s)`)
	// passwordStartRE matches a colon after which a password may start.
	passwordStartRE = regexp.MustCompile(`:\S`)
	// passwordEndRE matches a line that may start with the rest of a password.
	passwordEndRE = regexp.MustCompile(`^\s*[^\s:="']*@`)
	wrappedWordRE = regexp.MustCompile(`[^\s,;"']\\\r?\n`)
)

// stripComment returns the current line without its trailing comment. inPassword is true if the text may stop in the
// middle of a password, because the rest of the password looks like a comment or is on the next line.
func (s *scanner) stripComment(line string) (text string, inPassword bool) {
	text, _, _ = strings.Cut(line, " # ")
	if s.Kind == KindFile {
		text, _, _ = strings.Cut(text, " ; ")
	}

	// Once a possible password is wrapped with a backslash, the flag stays set for each further wrapped line.
	mayHavePassword := passwordStartRE.MatchString(text)
	s.inWrappedPassword = (s.inWrappedPassword || mayHavePassword) && endsInWrappedWord(text)
	if s.inWrappedPassword {
		return text, true
	}
	if !mayHavePassword {
		return text, false
	}

	// An @ in the comment, or in the first word of the next line, may be the end of user:password@host.
	comment := line[len(text):]
	nextLines := s.Text[s.lineOffset+len(line):]
	return text, strings.Contains(comment, "@") || passwordEndRE.MatchString(nextLines)
}

// endsInWrappedWord reports whether a backslash continues the last word of a line on the next line.
func endsInWrappedWord(line string) bool {
	return strings.Contains(line, `\`) && wrappedWordRE.MatchString(line)
}

// skipCredentials handles a line whose last @ is at lastAt, and returns the offset at which addresses may follow. The @
// either ends a password, as in user:password@tcp(db:3306), or is part of one, as in Server=db;Password=a@b. It also
// updates the current key.
func (s *scanner) skipCredentials(line string, from, lastAt int, expectValue bool) int {
	before := line[from:lastAt]

	// After a key such as Password, the whole word around the @ is the secret.
	for _, match := range keyOrFlagRE.FindAllStringIndex(before, -1) {
		keyStart, keyEnd := match[0], match[1]
		key := before[keyStart:keyEnd]
		if classifyKey(key) != roleSecret {
			continue
		}

		// The words before the key may hold addresses. Scan them unless a password may have started among them.
		if !passwordStartRE.MatchString(before[:keyEnd]) {
			s.scanWords(line[:from+keyStart], from, expectValue)
		}
		s.key = key
		return lastAt + indexOrEnd(line[lastAt:], " \t")
	}

	// Otherwise the @ ends user:password, and an address may follow it. If the line has no key of its own yet, its first
	// word is the key. "@tcp(" in a MySQL DSN always precedes an address.
	if fields := strings.Fields(before); len(fields) > 0 && s.key == s.parentKey {
		s.key = wordRE.FindString(fields[0])
	}
	if strings.HasPrefix(line[lastAt:], "@tcp(") && s.currentKeyRole() != roleSecret {
		s.key = "address"
		return lastAt + len("@tcp(")
	}
	return lastAt + 1
}
