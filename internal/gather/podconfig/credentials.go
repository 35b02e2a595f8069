package podconfig

import (
	"regexp"
	"strings"
)

var (
	// urlOptionRE matches an option after a host, as in redis://db,password=a@b.
	urlOptionRE = regexp.MustCompile(`[,;&][\w.-]+=`)
	// keyOrFlagRE matches a key or flag with its separator, such as "Password=" or "--token ". It does not match "user:"
	// in user:password.
	keyOrFlagRE = regexp.MustCompile(`\B-[\w.-]+\s|[\w.-]+(?:["']?\s*=|["']\s*:|:\s)`)
	// passwordStartRE matches a colon after which a password may start.
	passwordStartRE = regexp.MustCompile(`:\S`)
	// passwordEndRE matches text whose first word contains an @, such as "word@host". That word may end a password from
	// the previous line.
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

	// A backslash can wrap a password over several lines. Treat all of those lines as part of the password.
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

// skipCredentials returns the offset in line after the credentials, where scanning for addresses can resume. lastAt is
// the offset of the line's last @. That @ either follows a password, as in user:password@tcp(db:3306), or is inside
// one, as in Server=db;Password=a@b. skipCredentials also updates s.key.
func (s *scanner) skipCredentials(line string, from, lastAt int, expectValue bool) int {
	before := line[from:lastAt]

	// After a key such as Password, the whole word around the @ is the secret.
	for _, match := range keyOrFlagRE.FindAllStringIndex(before, -1) {
		keyStart, keyEnd := match[0], match[1]
		key := before[keyStart:keyEnd]
		if classifyKey(key) != roleSecret {
			continue
		}

		// The text before the key may hold addresses, such as "Server=db;". Scan it, unless it looks like user:password.
		if !passwordStartRE.MatchString(before[:keyEnd]) {
			s.scanWords(line[:from+keyStart], from, expectValue)
		}
		s.key = key
		return lastAt + indexOrEnd(line[lastAt:], " \t")
	}

	// No secret key precedes the @, so the text is user:password@address. Use the first word as the key, unless the line
	// has a key already.
	if fields := strings.Fields(before); len(fields) > 0 && s.key == s.parentKey {
		s.key = wordRE.FindString(fields[0])
	}
	// In a MySQL DSN, an address always follows "@tcp(".
	if strings.HasPrefix(line[lastAt:], "@tcp(") && s.currentKeyRole() != roleSecret {
		s.key = "address"
		return lastAt + len("@tcp(")
	}
	return lastAt + 1
}
