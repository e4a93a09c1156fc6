/**
 * These tests use the names that the manual shows, from outside the packages of the product. A
 * change that breaks them breaks users' programs.
 */
package compatibility;
