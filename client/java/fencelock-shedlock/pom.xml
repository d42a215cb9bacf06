<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0" xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"
         xsi:schemaLocation="http://maven.apache.org/POM/4.0.0 https://maven.apache.org/xsd/maven-4.0.0.xsd">
  <modelVersion>4.0.0</modelVersion>

  <parent>
    <groupId>io.github.fencelock</groupId>
    <artifactId>fencelock-parent</artifactId>
    <version>0.1.0</version>
  </parent>

  <artifactId>fencelock-shedlock</artifactId>
  <description>A ShedLock provider, and a fence for any other provider</description>

  <properties>
    <module.name>io.github.fencelock.shedlock</module.name>
  </properties>

  <dependencyManagement>
    <dependencies>
      <dependency>
        <groupId>org.springframework.boot</groupId>
        <artifactId>spring-boot-dependencies</artifactId>
        <version>${spring-boot.version}</version>
        <type>pom</type>
        <scope>import</scope>
      </dependency>
    </dependencies>
  </dependencyManagement>

  <dependencies>
    <dependency>
      <groupId>io.github.fencelock</groupId>
      <artifactId>fencelock</artifactId>
      <version>${project.version}</version>
    </dependency>
    <dependency>
      <groupId>io.github.fencelock</groupId>
      <artifactId>fencelock</artifactId>
      <version>${project.version}</version>
      <type>test-jar</type>
      <scope>test</scope>
    </dependency>
    <dependency>
      <groupId>org.junit.jupiter</groupId>
      <artifactId>junit-jupiter</artifactId>
      <scope>test</scope>
    </dependency>
  </dependencies>
</project>
