/** What the client shares with the Spring Boot starter. This package is not part of the API. */
@NullMarked
package dev.leasehold.internal;

import org.jspecify.annotations.NullMarked;
