// Package windows writes text as Notepad and PowerShell save it.
package windows

import (
	"encoding/binary"
	"strings"
	"unicode/utf16"
)

// Encodings returns text with CRLF in each encoding, by the encoding's name.
func Encodings(text string) map[string]string {
	text = strings.ReplaceAll(text, "\n", "\r\n")
	marked := "\ufeff" + text
	inUTF16 := func(order binary.AppendByteOrder) string {
		var saved []byte
		for _, unit := range utf16.Encode([]rune(marked)) {
			saved = order.AppendUint16(saved, unit)
		}
		return string(saved)
	}

	return map[string]string{
		"UTF-8":          text,
		"UTF-8 with BOM": marked,
		"UTF-16LE":       inUTF16(binary.LittleEndian),
		"UTF-16BE":       inUTF16(binary.BigEndian),
	}
}
