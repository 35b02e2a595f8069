package layout

import (
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/width"
)

// Escape replaces the characters that control a terminal or reorder its text, and bytes that are not UTF-8, by their
// Go escapes. It keeps line feeds, and turns a tab into a space.
func Escape(text string) string {
	var b strings.Builder
	for len(text) > 0 {
		r, size := utf8.DecodeRuneInString(text)
		switch char := text[:size]; {
		case r == '\t':
			b.WriteByte(' ')
		case r == utf8.RuneError && size == 1,
			r != '\n' && unicode.In(r, unicode.Cc, unicode.Bidi_Control, unicode.Zl, unicode.Zp):
			b.WriteString(strings.Trim(strconv.QuoteToASCII(char), `"`))
		default:
			b.WriteString(char)
		}
		text = text[size:]
	}
	return b.String()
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

// Wrap returns a prefix and an escaped text, in lines of at most limit columns; 0 is no limit.
func Wrap(prefix, text string, limit int) string {
	return wrapText(prefix, Escape(text), Width(prefix), limit)
}

// wrapText appends text to start, in lines of at most limit columns; 0 is no limit. A word that is too long for the
// indentation moves to the left. If it is still too long, the terminal breaks it, and joins it again in a copy.
func wrapText(start, text string, indent, limit int) string {
	if limit <= 0 {
		return start + text
	}

	var b strings.Builder
	b.WriteString(start)
	column := Width(start)
	for i, word := range splitWords(text, limit-indent) {
		if i > 0 && column+Width(word) > limit {
			word = strings.TrimLeft(word, " ")
			column = max(labelGap, min(indent, limit-Width(word)))
			b.WriteString("\n" + strings.Repeat(" ", column))
		}
		b.WriteString(word)
		column += Width(word)
	}
	return b.String()
}

// splitWords splits text at the places where a line may end. Each word keeps the spaces before it.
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
			i += 1 + strings.IndexByte(text[i+1:], '`') // stays if there is no second one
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
