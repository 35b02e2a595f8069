package layout

import (
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/width"
)

// Escape makes text safe to print on a terminal. Control characters, bidirectional marks and invalid UTF-8 become Go
// escapes such as \x1b. Line feeds are kept, and tabs become spaces.
func Escape(text string) string {
	var b strings.Builder
	for len(text) > 0 {
		r, size := utf8.DecodeRuneInString(text)
		char := text[:size]
		isInvalid := r == utf8.RuneError && size == 1
		switch {
		case r == '\t':
			b.WriteByte(' ')
		case isInvalid || isControl(r):
			b.WriteString(strings.Trim(strconv.QuoteToASCII(char), `"`))
		default:
			b.WriteString(char)
		}
		text = text[size:]
	}
	return b.String()
}

// isControl reports whether a rune controls a terminal or reorders its text. A line feed does not count.
func isControl(r rune) bool {
	return r != '\n' && unicode.In(r, unicode.Cc, unicode.Bidi_Control, unicode.Zl, unicode.Zp)
}

// Width returns the number of columns that a terminal needs for a text without control characters.
func Width(text string) (columns int) {
	for _, r := range text {
		columns += runeWidth(r)
	}
	return columns
}

func runeWidth(r rune) int {
	if r < utf8.RuneSelf {
		return 1
	}
	if unicode.In(r, unicode.Mn, unicode.Me, unicode.Cf) {
		return 0
	}
	if kind := width.LookupRune(r).Kind(); kind == width.EastAsianWide || kind == width.EastAsianFullwidth {
		return 2
	}
	return 1
}

// Wrap escapes text, puts prefix before it, and breaks it into lines of at most limit columns. 0 means no limit.
func Wrap(prefix, text string, limit int) string {
	return wrapText(prefix, Escape(text), Width(prefix), limit)
}

// wrapText appends text to prefix, in lines of at most limit columns. 0 means no limit. Continuation lines start at
// column indent. A word is never broken, so that it can be copied from the terminal in one piece.
func wrapText(prefix, text string, indent, limit int) string {
	if limit <= 0 {
		return prefix + text
	}

	var b strings.Builder
	b.WriteString(prefix)
	column := Width(prefix)
	for i, word := range splitWords(text, limit-indent) {
		if i > 0 && column+Width(word) > limit {
			// Start a new line. If the word is too long for the usual indentation, indent it less.
			word = strings.TrimLeft(word, " ")
			column = max(labelGap, min(indent, limit-Width(word)))
			b.WriteString("\n" + strings.Repeat(" ", column))
		}
		b.WriteString(word)
		column += Width(word)
	}
	return b.String()
}

// splitWords splits text into words, each with its leading spaces. Chinese or Japanese text that is wider than room
// columns is also split between characters, unless it contains a backtick.
func splitWords(text string, room int) (words []string) {
	for text = strings.TrimRight(text, " "); text != ""; {
		word := text[:wordEnd(text)]
		text = text[len(word):]
		if Width(strings.TrimLeft(word, " ")) > room && !strings.Contains(word, "`") {
			words = append(words, splitAtWideRunes(word)...)
		} else {
			words = append(words, word)
		}
	}
	return words
}

// wordEnd returns the end of the first word. Spaces between two backticks belong to the word.
func wordEnd(text string) int {
	i := len(text) - len(strings.TrimLeft(text, " "))
	for ; i < len(text) && text[i] != ' '; i++ {
		if text[i] == '`' {
			i += 1 + strings.IndexByte(text[i+1:], '`') // i is unchanged if there is no closing backtick
		}
	}
	return i
}

// splitAtWideRunes splits a word before each wide character, because Chinese and Japanese have no spaces.
func splitAtWideRunes(word string) (parts []string) {
	begin := 0
	for i, r := range word {
		if runeWidth(r) == 2 && strings.TrimLeft(word[begin:i], " ") != "" {
			parts = append(parts, word[begin:i])
			begin = i
		}
	}
	return append(parts, word[begin:])
}
