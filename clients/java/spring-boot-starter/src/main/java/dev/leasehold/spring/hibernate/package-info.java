/**
 * Brings Hibernate's session up to date after a fence. This package is not part of the API, and the
 * starter reaches it only through {@link dev.leasehold.spring.hibernate.JpaSession}.
 */
@NullMarked
package dev.leasehold.spring.hibernate;

import org.jspecify.annotations.NullMarked;
