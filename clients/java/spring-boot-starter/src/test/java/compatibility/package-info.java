/**
 * These tests use all that earlier releases offered, from outside the packages of the product. A
 * change that breaks them breaks users' programs, so they never lose an assertion.
 */
package compatibility;
