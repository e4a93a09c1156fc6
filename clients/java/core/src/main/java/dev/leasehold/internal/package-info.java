/** What the client shares with its other modules. This package is not part of the API. */
@NullMarked
package dev.leasehold.internal;

import org.jspecify.annotations.NullMarked;
