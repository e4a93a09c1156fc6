//go:build !linux

package leasehold

import "time"

func now() time.Duration { return portableNow() }
