from django.contrib import admin
from django.urls import path

from . import views

urlpatterns = [
    path("accounts/<int:account_id>/withdraw", views.withdraw),
    path("admin/", admin.site.urls),
]
