/** Leasehold for Spring Boot. Start with {@link dev.leasehold.spring.Locked}. */
@NullMarked
package dev.leasehold.spring;

import org.jspecify.annotations.NullMarked;
