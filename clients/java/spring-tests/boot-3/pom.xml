<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>

  <parent>
    <groupId>dev.leasehold</groupId>
    <artifactId>leasehold-spring-tests</artifactId>
    <version>0.13.0</version>
  </parent>

  <artifactId>leasehold-spring-tests-boot-3</artifactId>

  <properties>
    <spring-boot.version>3.5.0</spring-boot.version>
    <mybatis-spring.version>3.0.6</mybatis-spring.version>
    <!-- Only the profile `long` repeats the tests with the tag `servers` or `slow` on this version. -->
    <excludedGroups>long,servers,slow</excludedGroups>
    <database.servers>false</database.servers>
  </properties>

  <dependencies>
    <!-- For the test in the fencing guide. -->
    <dependency>
      <groupId>org.springframework.boot</groupId>
      <artifactId>spring-boot-test</artifactId>
      <scope>test</scope>
    </dependency>
    <!-- For JSON columns. -->
    <dependency>
      <groupId>com.fasterxml.jackson.core</groupId>
      <artifactId>jackson-databind</artifactId>
      <scope>test</scope>
    </dependency>
  </dependencies>

  <profiles>
    <profile>
      <id>long</id>
      <properties>
        <groups>any() | none()</groups>
        <excludedGroups />
        <database.servers>true</database.servers>
      </properties>
    </profile>
  </profiles>
</project>
