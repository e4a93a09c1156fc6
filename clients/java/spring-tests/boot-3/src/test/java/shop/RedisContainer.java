package shop;

import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.autoconfigure.data.redis.RedisAutoConfiguration;
import org.springframework.boot.autoconfigure.data.redis.RedisConnectionDetails;

/** The Redis types of Spring Boot 3, under names that the shared tests can use. */
interface RedisContainer extends RedisConnectionDetails {
  @ImportAutoConfiguration(RedisAutoConfiguration.class)
  class SpringData {}
}
