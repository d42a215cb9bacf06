"""Every replica runs this APScheduler, and one of them builds each report."""

import fencelock
from apscheduler.schedulers.background import BackgroundScheduler


def start_scheduler(build_report):  # build_report(lock, tick)
    def hourly():
        fencelock.once("reports/hourly", build_report, cron="0 * * * *", zone="UTC")

    scheduler = BackgroundScheduler(timezone="UTC")
    scheduler.add_job(hourly, "cron", minute=0, misfire_grace_time=600)
    scheduler.start()
    return scheduler
