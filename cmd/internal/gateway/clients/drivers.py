"""Connects to the databases of the tests."""

import sqlite3

import MySQLdb
import psycopg
import psycopg2
import pymysql


def connect(driver, address):
    if driver.startswith("psycopg"):
        return globals()[driver].connect(address)
    if driver != "sqlite3":
        host, port, database = address.split(",")
        return globals()[driver].connect(host=host, port=int(port), database=database, user="root")
    connection = sqlite3.connect(address)
    connection.execute("PRAGMA recursive_triggers = 1")  # which protected tables require
    return connection
