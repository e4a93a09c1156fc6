package leasehold

// This file derives from an older agent's text what a newer one reports as a value. No other file
// may depend on the wording of a message.

import "strings"

// deriveCode sets the code that agents up to 0.10.0 leave out, if this package acts on it.
func (r *response) deriveCode() {
	_, rest, isUnknownField := strings.Cut(r.Message, "unknown field")
	if !isUnknownField {
		return
	}

	r.Code = codeUnknownField
	if quoted, hasName := strings.CutPrefix(rest, " `"); hasName {
		r.Field, _, _ = strings.Cut(quoted, "`")
	}
}
