package shop;

import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.data.redis.autoconfigure.DataRedisAutoConfiguration;
import org.springframework.boot.data.redis.autoconfigure.DataRedisConnectionDetails;

/** The Redis types of Spring Boot 4, under names that the shared tests can use. */
interface RedisContainer extends DataRedisConnectionDetails {
  @ImportAutoConfiguration(DataRedisAutoConfiguration.class)
  class SpringData {}
}
